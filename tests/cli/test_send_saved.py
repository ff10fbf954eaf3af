"""`jmsclient send --saved` restores exactly what `browse` and `receive` wrote, or sends nothing."""

import json

import pytest

import jmsclient
from jmsclient import Message, MessageKind
from jmsclient.cli.main import main
from jmsclient.cli.message_format import format_message
from jmsclient.message.conversion import WIDTHS
from jmsclient.message.envelope import encode_body

TYPED = {name: WIDTHS[name](5) for name in ("byte", "short", "int", "float")} | {"long": 2**62 + 1, "flag": True, "text": "5"}
HEADERS = ("message_id", "timestamp", "priority", "persistent", "correlation_id", "reply_to", "type", "content_type", "kind")


def messages():
    return [
        Message("<a>é\u2028\r\n</a>", properties=TYPED, type="pain.001", reply_to="replies", correlation_id="ID:00ff"),
        Message('{"amount":  12345678901234567.10}', content_type="application/json"),
        Message(bytes(range(256)), content_type="image/png"),
        Message(TYPED | {"raw": b"\xff", "none": None, "nan": float("nan")}, kind=MessageKind.MAP),
        Message([*TYPED.values(), b""], kind=MessageKind.STREAM),
        Message(b"\xac\xed\x00\x05p", kind=MessageKind.OBJECT),
        Message(kind=MessageKind.MESSAGE),
        Message(kind=MessageKind.TEXT),
        Message(""),
    ]


def exact(message):
    return [getattr(message, name) for name in HEADERS], encode_body(dict(message.properties)), encode_body(message.content.body())


class Rehearsal:
    """A store whose queue `source` is saved in `records`."""

    def __init__(self, folder, capsys):
        self.url, self.file, self.capsys = f"embedded:?store={folder / 'broker.db'}", folder / "saved.jsonl", capsys
        with jmsclient.connect(self.url) as connection:
            for number, message in enumerate(messages()):
                connection.send("source", message, priority=9 - number, time_to_live=3600)
        assert main(["browse", "source", "--format=json", "--url", self.url]) == 0
        self.records = list(map(json.loads, capsys.readouterr().out.splitlines()))

    def send(self, *options, text=None, encoding="utf-8"):
        self.file.write_text(text or "\n".join(map(json.dumps, self.records)), encoding)
        return main(["send", "target", str(self.file), *options, "--url", self.url]), self.capsys.readouterr().err

    def browse(self, queue):
        with jmsclient.connect(self.url) as connection:
            return list(connection.create_session().create_browser(queue))


@pytest.fixture
def saved(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("jmsclient.cli.send.BATCH_SIZE", 2)
    return Rehearsal(tmp_path, capsys)


@pytest.mark.parametrize("reformatted", [False, True])
def test_every_kind_is_restored_exactly_and_without_expiry(saved, reformatted):
    rounded = json.dumps(json.loads(json.dumps(saved.records), parse_int=float), indent=2, sort_keys=True)
    code, log = saved.send("--saved", **({"text": rounded, "encoding": "utf-16"} if reformatted else {}))
    assert (code, log.count("warning"), "saved reply_to" in log) == (0, 1, True), log
    assert list(map(exact, saved.browse("target"))) == list(map(exact, saved.browse("source")))
    assert {message.expiration for message in saved.browse("target")} == {None}


@pytest.mark.parametrize("delivery_count", [-1, 3])
def test_record_of_a_redelivered_message_is_accepted(saved, delivery_count):
    message = Message.received(saved.browse("source")[0].content, delivery_count)
    assert saved.send("--saved", text=format_message(message, "json"))[0] == 0


def test_non_persistent_messages_outlast_the_command_that_holds_the_store(saved):
    with jmsclient.connect(saved.url) as connection:
        connection.send("prices", "17", persistent=False)
        record = format_message(next(iter(connection.create_session().create_browser("prices"))), "json")
    code, errors = saved.send("--saved", text=record)
    assert (code, errors.count("are sent as persistent")) == (0, 1)
    assert [message.body for message in saved.browse("target")] == ["17"]


@pytest.mark.parametrize("arguments", [["target", "17", "--non-persistent"], ["queue:///target?persistence=NON", "17"]])
def test_loss_of_non_persistent_messages_is_pointed_out(saved, arguments):
    assert main(["send", *arguments, "--url", saved.url]) == 0
    assert "are lost when this command exits" in saved.capsys.readouterr().err


def test_browse_saves_the_messages_behind_an_unreadable_one(saved, monkeypatch):
    def format_readable(message, form):
        if message.kind is MessageKind.MAP:
            raise jmsclient.MessageFormatError("the body cannot be read")
        return format_message(message, form)

    monkeypatch.setattr("jmsclient.cli.browse.format_message", format_readable)
    assert main(["browse", "source", "--format=json", "--url", saved.url]) == 1
    output = saved.capsys.readouterr()
    assert list(map(json.loads, output.out.splitlines())) == [record for record in saved.records if record["kind"] != "MAP"]
    assert output.err == f"jmsclient: message {saved.records[3]['message_id']} is skipped: the body cannot be read\n"


def test_reply_to_can_be_replaced(saved):
    assert "warning" not in saved.send("--saved", "--reply-to", "rehearsal")[1]
    assert {message.reply_to.name for message in saved.browse("target")} == {"rehearsal"}


def test_records_without_an_envelope_are_restored_with_one_warning(saved):
    for record in saved.records:
        del record["envelope"]
    code, log = saved.send("--saved")
    assert (code, log.count("may be rounded")) == (0, 1), log
    before, after = saved.browse("source"), saved.browse("target")
    assert [exact(message)[0] for message in after] == [exact(message)[0] for message in before]
    assert after.pop(3).body == before.pop(3).body | {"nan": "NaN"}
    assert [(message.body, message.properties) for message in after] == [(message.body, message.properties) for message in before]


@pytest.mark.parametrize(
    ("damage", "text"),
    [
        (lambda record: json.dumps(record)[:-9], "not valid JSON"),
        (lambda _: '{"id": 17}', "not a saved message"),
        (lambda record: json.dumps(record | {"envelope": None}), "damaged"),
        (lambda record: json.dumps(record | {"envelope": record["envelope"][:40]}), "not an envelope"),
        (lambda record: json.dumps(record | {"envelope": record["envelope"][:-4]}), '"body" differs'),
        (lambda record: json.dumps(record | {"reply_to": None}), '"reply_to" differs'),
        (lambda _: '{"message_id": null, "kind": "TEA", "body": 1, "properties": {}}', "damaged"),
    ],
)
@pytest.mark.slow_except(2)
def test_damaged_line_is_reported_before_anything_is_sent(saved, damage, text):
    code, log = saved.send("--saved", text="\n".join([*map(json.dumps, saved.records), damage(saved.records[0])]))
    assert (code, "line 10: " in log, text in log, saved.browse("target")) == (2, True, True, []), log


def test_wrong_options_are_pointed_out(saved):
    assert "remove --priority" in saved.send("--saved", "--priority=4")[1]
    code, log = saved.send("--lines")
    assert (code, log.count("--saved restores")) == (0, 1)


@pytest.mark.parametrize(
    ("edit", "code", "text"), [({"long": 2**62 + 2}, 2, "differs"), ({"flag": 1}, 2, "differs"), ({"long": 2**62}, 0, "or edited")]
)
def test_edit_that_a_float_would_hide_is_reported(saved, edit, code, text):
    saved.records[0]["properties"] |= edit
    result, log = saved.send("--saved")
    assert (result, log.count(text)) == (code, 1), log


def test_edited_content_type_causes_a_warning(saved):
    saved.records[2]["content_type"] = "image/gif"
    assert '"content_type" is ignored' in saved.send("--saved")[1]
