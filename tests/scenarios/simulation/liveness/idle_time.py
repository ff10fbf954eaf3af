"""Makes the quiet stretches of a long outage cheap, by letting the workers poll less often in them.

An idle worker renews or reads its lease up to four times a second, which would take most of a schedule's processor time. The usual
intervals apply around each disruption, and at an outage's start and end.
"""

from __future__ import annotations

from jmsclient.trigger.election import replica, rules
from jmsclient.trigger.pipeline import parked
from tests.scenarios.simulation.scheduler import Scheduler

SETTLING_TIME = 60.0
"""The seconds after an event in which the usual intervals still apply."""
QUIET_INTERVAL = 20.0
_INTERVALS = dict.fromkeys([(replica, "RENEW_INTERVAL"), (replica, "READ_INTERVAL"), (parked, "POLL_INTERVAL")], QUIET_INTERVAL)
_TIMEOUTS = {(rules, "SILENCE"): 3 * QUIET_INTERVAL}
_USUAL = {place: getattr(*place) for place in _INTERVALS | _TIMEOUTS}


def sleep_until(scheduler: Scheduler, end: float) -> None:
    """Wait for an incident's next event, and slow the polls down if that is far away."""
    quiet_seconds = end - scheduler.now - SETTLING_TIME - 2 * QUIET_INTERVAL
    if quiet_seconds > QUIET_INTERVAL:
        scheduler.sleep(SETTLING_TIME)
        _apply(_INTERVALS | _TIMEOUTS)
        scheduler.sleep(quiet_seconds)
        _apply({place: _USUAL[place] for place in _INTERVALS})
        scheduler.sleep(1.5 * QUIET_INTERVAL)  # until each thread has ended its long wait
        restore_intervals()
    scheduler.sleep(max(0.0, end - scheduler.now))


def restore_intervals() -> None:
    _apply(_USUAL)


def _apply(values: dict[tuple[object, str], float]) -> None:
    for (module, name), value in values.items():
        setattr(module, name, value)
