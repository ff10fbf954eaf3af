"""How the destination, broker, session and consumer settings decide on read ahead (RA-1, RA-3, RA-4)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsclient.destination import ReadAheadAllowed, parse_destination
from jmsclient.jms.read_ahead import ReadAheadDecision, ReadAheadStatus, decide
from jmsclient.options import AcknowledgeMode, DefaultReadAhead

ALLOWED_VALUES = ["YES", "NO", "AS_DEST", "AS_Q_DEF", "AS_TOPIC_DEF"]
DEFAULTS = [DefaultReadAhead.NO, DefaultReadAhead.YES, DefaultReadAhead.DISABLED]
ENABLED_COMBINATIONS = {("YES", "NO"), ("YES", "YES"), ("AS_DEST", "YES"), ("AS_Q_DEF", "YES"), ("AS_TOPIC_DEF", "YES")}


def decision_for(allowed: str = "YES", default: DefaultReadAhead = DefaultReadAhead.NO, **settings: Any) -> ReadAheadDecision:
    flag = parse_destination(f"queue:///Q?readAheadAllowed={allowed}").read_ahead_allowed
    arguments = {"mode": AcknowledgeMode.AUTO, "read_ahead_messages": 1000, "prefetch": None, "capable": True, **settings}
    return decide(flag, default, **arguments)


@pytest.mark.rule("RA-1")
@pytest.mark.parametrize("default", DEFAULTS)
@pytest.mark.parametrize("allowed", ALLOWED_VALUES)
def test_destination_flag_and_broker_default_decide_read_ahead(allowed: str, default: DefaultReadAhead) -> None:
    assert decision_for(allowed, default).used == ((allowed, default.name) in ENABLED_COMBINATIONS)


@pytest.mark.rule("RA-1")
@pytest.mark.parametrize("allowed", ALLOWED_VALUES)
def test_unknown_broker_default_is_treated_as_no_read_ahead(allowed: str) -> None:
    assert decision_for(allowed, DefaultReadAhead.UNKNOWN).used == decision_for(allowed, DefaultReadAhead.NO).used


@pytest.mark.rule("RA-3")
@pytest.mark.parametrize(
    ("settings", "decided_by"),
    [
        ({"mode": AcknowledgeMode.TRANSACTED}, "session"),
        ({"mode": AcknowledgeMode.CLIENT}, "acknowledge mode"),
        ({"mode": AcknowledgeMode.INDIVIDUAL}, "acknowledge mode"),
        ({"read_ahead_messages": 0}, "consumer"),
        ({"prefetch": 0}, "consumer"),
        ({"capable": False}, "transport"),
    ],
    ids=lambda value: str(value),
)
def test_impossible_read_ahead_is_inhibited_with_a_reason(settings: dict[str, Any], decided_by: str) -> None:
    decision = decision_for(**settings)
    assert (decision.status, decision.decided_by) == (ReadAheadStatus.INHIBITED, decided_by)
    assert decision.reason


@pytest.mark.rule("RA-3")
def test_dups_ok_may_read_ahead() -> None:
    assert decision_for(mode=AcknowledgeMode.DUPS_OK).used


@pytest.mark.rule("RA-4")
@pytest.mark.parametrize(
    ("allowed", "default", "status", "decided_by"),
    [
        ("NO", DefaultReadAhead.YES, ReadAheadStatus.NO, "destination"),
        ("YES", DefaultReadAhead.DISABLED, ReadAheadStatus.DISABLED, "provider"),
        ("AS_DEST", DefaultReadAhead.NO, ReadAheadStatus.NO, "provider"),
        ("AS_DEST", DefaultReadAhead.YES, ReadAheadStatus.YES, "provider"),
        ("YES", DefaultReadAhead.NO, ReadAheadStatus.YES, "destination"),
    ],
)
def test_decision_reports_status_and_source(
    allowed: str, default: DefaultReadAhead, status: ReadAheadStatus, decided_by: str
) -> None:
    decision = decision_for(allowed, default)
    assert (decision.status, decision.decided_by) == (status, decided_by)


@pytest.mark.rule("RA-26")
def test_status_enum_values_are_stable() -> None:
    assert [status.name for status in sorted(ReadAheadStatus)] == ["NO", "YES", "DISABLED", "INHIBITED", "BACKLOG"]
    assert [int(status) for status in sorted(ReadAheadStatus)] == [0, 1, 2, 3, 4]
    assert ReadAheadAllowed.AS_DEST == -1
