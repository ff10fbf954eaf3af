"""Tests how `open_history` handles valid and invalid URLs."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.history import open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.redis.store import RedisHistory
from jmsclient.history.registry import without_secrets
from jmsclient.history.sql.sqlite import SqliteHistory


@pytest.mark.parametrize(
    ("url", "kind"),
    [
        ("memory:", MemoryHistory),
        ("sqlite:h.db", SqliteHistory),
        ("sqlite://h.db", SqliteHistory),
        ("redis://localhost", RedisHistory),
        ("rediss://user:p%40ss@localhost:6380/2", RedisHistory),
    ],
)
def test_each_url_scheme_opens_matching_history_with_namespace(
    url: str, kind: type, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with open_history(url, namespace="shop") as history:
        assert isinstance(history, kind)
        assert history.namespace == "shop"
    assert [path.name for path in tmp_path.iterdir()] == (["h.db"] if kind is SqliteHistory else [])


@pytest.mark.parametrize(
    "url",
    ["", "history.db", "oracle://user:s3cret@host/db?password=s3cret", "memory:shop", "sqlite:", "sqlite::memory:", "sqlite:a\0b"],
)
def test_invalid_url_is_rejected_with_one_line_error(url: str) -> None:
    with pytest.raises(ConfigurationError, match=r"expected|write memory:") as raised:
        open_history(url)
    assert "\n" not in str(raised.value)
    assert "s3cret" not in str(raised.value)


def test_unknown_scheme_error_lists_supported_schemes() -> None:
    with pytest.raises(
        ConfigurationError, match=r"'etcd://\*\*\*@host/0': unsupported scheme 'etcd'; expected memory:, sqlite:PATH, redis:"
    ):
        open_history("etcd://u:p@host/0?token=x")


@pytest.mark.rule("TR-33")
def test_empty_namespace_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="namespace=''"):
        open_history("memory:", namespace="")


def test_missing_redis_package_error_shows_install_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "redis", None)
    monkeypatch.delitem(sys.modules, "jmsclient.history.redis.store", raising=False)
    with pytest.raises(ConfigurationError, match=r"'redis://\*\*\*@host': .*pip install 'jmsclient\[redis\]'"):
        open_history("redis://:s3cret@host")


def test_urls_are_shown_without_secrets() -> None:
    assert without_secrets("redis://u:p@h:1/0?password=x") == "redis://***@h:1/0"
    assert without_secrets("redis://u:p@ss@h") == "redis://***@h"
    assert without_secrets("sqlite:a@b.db") == "sqlite:a@b.db"


@pytest.mark.parametrize(
    ("rest", "message"),
    [
        ("user:s3cret@localhost", "expected mysql://"),
        ("user:s3cret@localhost:port/db", "expected mysql://"),
        ("user:1/s3cret@localhost/db", "expected mysql://"),
        ("user:1#s3cret@localhost/db", "expected mysql://"),
        ("localhost/db;password=s3cret", "expected mysql://"),
        ("localhost/db?s3cret=1", "unknown option; expected user, password, unix_socket"),
        ("localhost/db?connect_timeout=s3cret", "whole number of seconds"),
        ("localhost/db?ssl_disabled=s3cret", "yes or no"),
        ("user:s3cret@localhost/db?ssl_verify_identity=true", "needs ssl_ca"),
        ("user:s3cret@localhost/db?ssl_ca=ca.pem&ssl_disabled=yes", "ssl_ca requires TLS"),
        ("user:s3cret@localhost/db?ssl_ca=absent.pem", "ssl_ca does not exist"),
    ],
)
def test_invalid_mysql_url_is_explained_without_its_password(rest, message):
    with pytest.raises(ConfigurationError, match=message) as raised:
        open_history(f"mysql://{rest}")
    assert "s3cret" not in str(raised.value)
