"""The settings of `trigger` and `join` match `Declaration`, and an invalid setting is refused at declaration time."""

from __future__ import annotations

from dataclasses import MISSING, fields
from typing import Any

import pytest

from jmsclient import ConfigurationError, TriggerSettings, Worker
from jmsclient.trigger.declaration.spec import Declaration

NON_SETTING_FIELDS = {
    "destination",
    "function",
    "join",
    "parallel_lanes",
    "loop",
    "context",
    "asks_for_order",
    "is_spare",
    "is_limit_implied",
    "service",
    "reads_dead_letters",
    "destination_settings",
    "buffers",
    "fixed_read_ahead",
    "relay",
}
"""The fields of `Declaration` that are not settings. They come from the call's arguments or from the running worker."""


def test_trigger_settings_match_declaration_fields_and_have_defaults() -> None:
    declared = {field.name: field for field in fields(Declaration) if field.name not in NON_SETTING_FIELDS}
    assert TriggerSettings.__annotations__.keys() == declared.keys()
    required = [name for name, field in declared.items() if field.default is MISSING and field.default_factory is MISSING]
    assert required == ["name"]  # the name defaults to the destination


def handle(body: str) -> None:
    """Ignore the message."""


@pytest.mark.parametrize(
    ("declare", "settings", "expected"),
    [
        ("trigger", {"concurency": 2}, r"^trigger\(\) has no setting concurency=; did you mean concurrency=\?$"),
        ("trigger", {"read_ahead": True}, r"on the destination, as in .prices\?readAheadAllowed=YES"),
        ("join", {"readAheadClosePolicy": "DELIVER_ALL"}, "on the destination, as in .*&readAheadClosePolicy="),
        ("trigger", {"retries": 3}, r"; did you mean retry=\?$"),
        ("join", {"colour": "red"}, r"^join\(\) has no setting colour=$"),
        ("trigger", {"monitor_interval": 1}, r"; pass options=TriggerOptions\(monitor_interval=…\)$"),
    ],
)
def test_unknown_setting_is_refused_with_a_suggestion(declare: str, settings: dict[str, Any], expected: str) -> None:
    worker = Worker()
    arguments = ("queue:///a",) if declare == "trigger" else (["queue:///a", "queue:///b"], "or", "order")
    with pytest.raises(TypeError, match=expected):
        getattr(worker, declare)(*arguments, **settings)


def test_two_triggers_with_one_name_are_refused() -> None:
    worker = Worker()
    worker.trigger("queue:///orders")(handle)
    with pytest.raises(ConfigurationError, match="declared twice"):
        worker.trigger("queue:///others", name="queue:///orders")


def test_trigger_with_history_none_does_not_inherit_worker_history() -> None:
    worker = Worker("embedded:", history="memory:")
    worker.trigger("queue:///a")(handle)
    worker.trigger("queue:///b", history=None)(handle)
    with worker:
        histories = {name: running.declaration.history for name, running in worker.triggers.items()}
    assert [name for name, history in histories.items() if history is None] == ["queue:///b"]
