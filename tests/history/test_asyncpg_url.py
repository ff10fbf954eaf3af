"""In an application that has only asyncpg, the commands open its history by SQLAlchemy's URL."""

import sys

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.history import open_history

pytestmark = pytest.mark.real


@pytest.fixture(autouse=True)
def without_psycopg(postgresql_url, monkeypatch):
    monkeypatch.setitem(sys.modules, "psycopg", None)


def test_history_works_through_asyncpg(postgresql_url, request):
    with open_history(postgresql_url.replace(":", "+asyncpg:", 1), namespace=request.node.name) as history:
        assert history.claim("orders", "1").claimed
        assert history.statistics() == {"processing": 1}
        assert history.in_doubt() == []


def test_url_without_a_driver_names_both_remedies(postgresql_url):
    with pytest.raises(ConfigurationError, match=r"pip install 'psycopg\[binary\]', or write postgresql\+asyncpg://"):
        open_history(postgresql_url)


@pytest.mark.parametrize("location", ["//ada:se@cret@127.0.0.1/shop", "//ada:secret", "//127.0.0.1:secret/shop", "secret"])
def test_invalid_url_is_refused_without_its_password(location):
    with pytest.raises(ConfigurationError, match="the URL is invalid") as raised:
        open_history(f"postgresql+asyncpg:{location}")
    assert "cret" not in str(raised.value)
