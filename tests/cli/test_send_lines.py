"""`jmsclient send --lines` sends a whole file in order, or nothing."""

import json
import sys

import pytest
from click.testing import CliRunner

import jmsclient
from jmsclient.cli.send import send

LINES = '{"id": 1}\r\n\r\n{"name": "é\u2028"}'
BODIES = [{"id": 1}, {"name": "é\u2028"}]


@pytest.mark.parametrize("piped", [False, True])
@pytest.mark.parametrize(
    ("data", "options", "bodies", "text"),
    [
        (LINES.encode("utf-8-sig"), [], BODIES, "sent 2 of 2"),
        (f"{json.dumps(BODIES[0], indent=2)}\n".encode("utf-8-sig") * 2, [], BODIES[:1] * 2, "sent 2 of 2"),
        (LINES.encode("utf-16"), [], BODIES, "sent 2 of 2"),
        (b"-\n a\n", ["--kind", "text"], ["-", " a"], "sent 2 of 2"),
        (b"", [], [], "sent 0 of 0"),
        (b"{}\n\n{", [], [], "line 3: the body is not valid JSON (Expecting property name"),
        (b"tea\n", [], [], "use --kind text"),
        (json.dumps(BODIES, indent=2).encode("utf-8-sig"), [], BODIES, "sent 2 of 2"),
        (json.dumps(BODIES).encode(), [], BODIES, "sent 2 of 2"),
        (json.dumps(BODIES).encode(), ["--kind", "json"], [BODIES], "sent 1 of 1"),
        (json.dumps(BODIES[0], indent=2).encode("utf-16"), [], BODIES[:1], "sent 1 of 1"),
        ("\n".join(json.dumps(body, indent=2) for body in BODIES).encode(), [], BODIES, "sent 2 of 2"),
        (b'{\n"a": 1\n}\n{\n"a":\n}', [], [], "the file is not valid JSON (Expecting value: line 6"),
        (b"[1, 2]\n", [], [[1, 2]], "sent 1 of 1"),
        (b"[{}]\n[{}]\n", [], [[{}], [{}]], "sent 2 of 2"),
        (b"[\n]", [], [], "sent 0 of 0"),
        (b"[\n{},\n{},\n]", [], [], "neither JSON Lines nor a JSON array"),
        (b'[\n{},\n{"a": NaN}]', [], [], "item 2: the body is not valid JSON"),
        (b'"\xe9"', [], [], "save it as UTF-8"),
    ],
)
@pytest.mark.slow_except(8)
def test_lines_option_sends_all_lines_or_none(tmp_path, monkeypatch, piped, data, options, bodies, text):
    monkeypatch.setattr("jmsclient.cli.send.BATCH_SIZE", 1)
    url, file = f"embedded:?store={tmp_path}/store", tmp_path / "orders.jsonl"
    file.write_bytes(data)
    result = CliRunner().invoke(send, ["q", "--lines", "-" if piped else str(file), "--url", url, *options], input=data)
    assert text in str(result.exception or result.output)
    with jmsclient.connect(url) as connection:
        assert [message.body for message in connection.create_session().create_browser("q")] == bodies


@pytest.mark.parametrize(
    ("body", "warns"),
    [
        ('{"id": 17,}', True),
        ("{id: 17}", True),
        ("'{\"id\": 17}'", True),
        ("[NaN]", True),
        ("tea", False),
        ('\ufeff{"id": 1}', False),
    ],
)
def test_body_that_looks_like_json_but_is_invalid_gets_a_warning(tmp_path, capsys, body, warns):
    assert not send.main(["q", body, "--url", f"embedded:?store={tmp_path}/store"], standalone_mode=False)
    assert ("not valid JSON" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(
    ("data", "options", "text"),
    [
        (b"x" * 101, [], "stdin is longer"),
        (b"x" * 101, ["--lines"], "line 1 is longer"),
        (b"1\n" * 501, ["--lines"], "input is longer"),
    ],
)
def test_input_past_a_limit_is_refused(monkeypatch, data, options, text):
    monkeypatch.setattr(sys.modules["jmsclient.cli.send"], "MAX_BODY_BYTES", 100)
    monkeypatch.setattr("jmsclient.cli.send_lines.MAX_BODY_BYTES", 100)
    monkeypatch.setattr("jmsclient.cli.send_lines.MAX_FILE_BYTES", 1000)
    result = CliRunner().invoke(send, ["orders", "-", "--url", "amqp://127.0.0.1:1", *options], input=data)
    assert text in str(result.exception)
