"""A history takes the current credentials from its URL file for each new connection."""

from urllib.parse import urlsplit

import pytest

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import open_history
from jmsclient.history.sql.mysql.url import parse
from jmsclient.history.url_file import UrlFile
from tests.support.recorded import named

URL = "mysql://app:first@db/shop"


@pytest.fixture
def file(tmp_path, monkeypatch):
    path = tmp_path / "url"
    path.write_text(URL)
    monkeypatch.setenv("JMSCLIENT_HISTORY_FILE", str(path))
    return path


def test_url_from_another_source_keeps_its_credentials(file):
    assert UrlFile("mysql://admin:other@db/shop", parse).credentials() == {}


@pytest.mark.parametrize("text", [None, "", "mysql://app", "mysql://app@db/shop", "mysql://app:sec/ret@db/shop"])
def test_unusable_file_leaves_the_last_credentials_and_warns_once(file, events, text):
    source = UrlFile(URL, parse)
    file.write_text("mysql://app:second@elsewhere/other")
    assert source.credentials() == {"user": "app", "password": b"second"}
    file.unlink() if text is None else file.write_text(text)
    assert source.credentials() == source.credentials() == {"user": "app", "password": b"second"}
    (warning,) = named(events, "history_file_unusable")
    assert "sec/ret" not in warning.text


def test_file_that_becomes_unusable_again_warns_again(file, events):
    source = UrlFile(URL, parse)
    for text in ("", URL, ""):
        file.write_text(text)
        source.credentials()
    assert len(named(events, "history_file_unusable")) == 2


def test_inaccessible_file_does_not_concern_a_url_from_the_program(tmp_path, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_HISTORY_FILE", str(tmp_path / ("x" * 300)))
    assert UrlFile(URL, parse).credentials() == {}


@pytest.mark.real
@pytest.mark.parametrize("scheme", ["postgresql", "postgresql+asyncpg", "mysql"])
def test_sql_history_logs_in_with_the_files_new_user(request, file, monkeypatch, scheme):
    monkeypatch.setattr("jmsclient.history.registry._is_installed", lambda *packages: packages != ("psycopg",))
    url = scheme + ":" + request.getfixturevalue(f"{scheme.partition('+')[0]}_url").partition(":")[2]
    parts = urlsplit(url)
    file.write_text(expired := parts._replace(netloc=f"expired@{parts.netloc.rpartition('@')[2]}").geturl())
    with open_history(expired) as history:
        with pytest.raises(HistoryUnavailableError):
            history.lookup("orders", "unknown")
        file.write_text(url)
        assert history.lookup("orders", "unknown") is None
