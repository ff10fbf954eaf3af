"""Installed packages can add history URL schemes."""

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.history import open_history


def open_custom(url, *, namespace, operation_timeout):
    return open_history("memory:", namespace=namespace) if (url, operation_timeout) == ("Custom://host", 7) else None


@pytest.fixture(autouse=True)
def installed(tmp_path, monkeypatch):
    package = tmp_path / "custom-1.dist-info"
    package.mkdir()
    (package / "entry_points.txt").write_text(f"[jmsclient.histories]\ncustom = {__name__}:open_custom\nbroken = absent:open\n")
    monkeypatch.syspath_prepend(tmp_path)


def test_history_scheme_registered_by_entry_point_can_be_opened():
    with open_history("Custom://host", namespace="shop", operation_timeout=7) as history:
        assert history.namespace == "shop"


@pytest.mark.parametrize(("scheme", "text"), [("broken", "cannot be loaded"), ("custom", "NoneType"), ("other", "custom:")])
def test_errors_omit_the_password(scheme, text):
    with pytest.raises(ConfigurationError, match=text) as raised:
        open_history(f"{scheme}://user:secret@host")
    assert "secret" not in str(raised.value)
