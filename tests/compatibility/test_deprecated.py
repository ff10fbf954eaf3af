"""Deprecated names forward to their targets, warn, and are hidden from editors."""

import pkgutil
from types import SimpleNamespace

import pytest

from jmsclient.deprecated import FORWARDERS, DeprecatedMember, forward_deprecated_members, forward_deprecated_names
from jmsclient.errors import printable


class Facade:
    def __init__(self):
        self._core = SimpleNamespace(count=1)


def test_deprecated_member_reads_and_writes_its_target(monkeypatch):
    monkeypatch.setitem(FORWARDERS, f"{__name__}.Facade", {"total": "_core.count"})
    facade = forward_deprecated_members(Facade)()
    with pytest.deprecated_call(match="Facade.total") as warned:
        facade.total += 1
    assert facade._core.count == 2
    assert {warning.filename for warning in warned} == {__file__}
    assert [name for name in dir(facade) if not name.startswith("_")] == []


class Timer:
    def start(self, timeout=0):
        return f"started for {timeout} s"


def test_override_and_keyword_work_under_their_deprecated_names(monkeypatch):
    monkeypatch.setitem(FORWARDERS, f"{__name__}.Timer", {"begin": "start", "start(patience)": "timeout"})

    class LoudTimer(forward_deprecated_members(Timer)):
        def begin(self):
            return super().begin(patience=5).upper()

    with pytest.deprecated_call() as warned:
        assert LoudTimer().start() == "STARTED FOR 5 S"
    assert [str(warning.message).split()[0] for warning in warned] == ["Timer.begin", "Timer.start(patience=)"]


def test_module_forwards_deprecated_names_and_rejects_unknown_names(monkeypatch):
    monkeypatch.setitem(FORWARDERS, "old", {"Namespace": "types:SimpleNamespace"})
    resolve = forward_deprecated_names("old")
    with pytest.deprecated_call(match="old.Namespace"):
        assert resolve("Namespace") is SimpleNamespace
    with pytest.raises(AttributeError, match="'old' has no attribute 'Other'"):
        resolve("Other")


def test_module_function_accepts_deprecated_keyword():
    with pytest.deprecated_call(match="longest="):
        assert printable("abcdef", longest=4) == "abc…"


def test_every_forwarder_in_the_table_is_installed():
    for path, targets in FORWARDERS.items():
        owner = pkgutil.resolve_name(path)
        for name, target in targets.items():
            if "(" in name:
                assert target in getattr(owner, name.partition("(")[0]).deprecated_keywords, f"{path}.{name}"
            elif isinstance(owner, type):
                assert isinstance(vars(owner).get(name), DeprecatedMember), f"{path}.{name}"
            else:
                with pytest.deprecated_call():
                    assert getattr(owner, name) == pkgutil.resolve_name(target)
