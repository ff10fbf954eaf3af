"""`dead-letters retry --edit` changes only what the user changed."""

import pytest

import jmsclient
from jmsclient.cli.main import main


@pytest.mark.parametrize(
    ("body", "appended"),
    [("a\r?\r", ""), ("a\r?\r", r"\n"), ("ä\r\n?\r\n", ""), ("a\r\n?", r"\r\n"), ("a\n?", r"\n"), ("\ufeffa\r\n?\n", "")],
)
@pytest.mark.slow_except(2)
def test_line_ends_survive_the_editor(tmp_path, monkeypatch, body, appended):
    url, editor = f"embedded:?store={tmp_path}/broker.db", tmp_path / "editor.sh"
    editor.write_text(f'sed -i "s/?/!/" "$1"; printf "{appended}" >> "$1"')
    monkeypatch.setenv("VISUAL", f"sh {editor}")
    with jmsclient.connect(url) as connection:
        connection.send("failed", body)
    assert main(["dead-letters", "retry", "--all", "--edit", "--queue", "failed", "--to", "results", "--yes", "--url", url]) == 0
    with jmsclient.connect(url) as connection:
        assert [message.text for message in connection.create_session().create_browser("results")] == [body.replace("?", "!")]
