"""Settings, password and token files open as Windows tools save them."""

import pytest

from jmsclient.settings import read_settings
from jmsclient.web.tokens import tokens_from


@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize(("name", "header"), [("jmsclient.toml", ""), ("pyproject.toml", "[tool.jmsclient]\r\n")])
def test_settings_files_are_read_in_utf8_and_utf16(tmp_path, monkeypatch, mark, encoding, name, header):
    monkeypatch.chdir(tmp_path)
    files = {name: f'{header}password_file = "p"\r\nhttp_tokens_file = "t"', "p": "geheim ä", "t": "ops:" + "x" * 16}
    for file, text in files.items():
        (tmp_path / file).write_bytes(f"{mark}{text}\r\n".encode(encoding))
    settings = read_settings({})
    assert settings["password"] == "geheim ä"
    assert tokens_from(settings).name_of("Bearer " + "x" * 16) == "ops"
