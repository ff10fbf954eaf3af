"""Options classes refuse invalid values with an error that names the setting, and hide secrets (RA-9, RA-10, RA-11, RA-13)."""

from __future__ import annotations

import math
from dataclasses import FrozenInstanceError
from functools import partial
from typing import Any

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.options import ConnectionOptions, ConsumerOptions, DefaultReadAhead, Retry, TriggerOptions, WorkerOptions


@pytest.mark.parametrize(
    ("kind", "setting", "value"),
    [
        (ConsumerOptions, "read_ahead_messages", -1),
        (ConsumerOptions, "read_ahead_messages", True),
        (ConsumerOptions, "read_ahead_messages", 1.5),
        (ConsumerOptions, "buffer_bytes", 0),
        (ConsumerOptions, "read_ahead_refill", 0),
        (ConsumerOptions, "read_ahead_refill", 101),
        (ConsumerOptions, "read_ahead_refill", "full"),
        (ConsumerOptions, "purge_after", -1.0),
        (ConsumerOptions, "idle_timeout", math.nan),
        (ConsumerOptions, "idle_timeout", None),
        (TriggerOptions, "abandoned", "run"),
        (TriggerOptions, "on_max_deliveries", "redeliver"),
        (TriggerOptions, "max_run_time", -0.5),
        (TriggerOptions, "operation_timeout", 0),
        (TriggerOptions, "resolver_timeout", "30"),
        (TriggerOptions, "in_progress_delay", 0.0),
        (WorkerOptions, "request_timeout", math.nan),
        (partial(Retry, 1), "on", "OSError"),
        (partial(Retry, 1), "on", (OSError, "KeyError")),
        (partial(Retry, 1), "first", -1),
        (partial(Retry, 1), "factor", 0.5),
        (partial(Retry, 1), "ceiling", "60"),
    ],
)
def test_invalid_option_error_names_setting_and_value(kind: Any, setting: str, value: Any) -> None:
    with pytest.raises(ConfigurationError, match=f"{setting}=") as caught:
        kind(**{setting: value})
    assert repr(value) in str(caught.value)


@pytest.mark.rule("RA-10", "RA-11", "RA-13", "RA-9")
def test_options_have_documented_defaults() -> None:
    options = ConsumerOptions()
    assert (options.read_ahead_messages, options.buffer_bytes, options.read_ahead_refill) == (1000, 8 * 1024 * 1024, 75)
    assert (options.purge_after, options.idle_timeout) == (0.0, 30.0)
    assert ConnectionOptions().default_read_ahead is DefaultReadAhead.UNKNOWN


def test_boundary_values_are_accepted() -> None:
    ConsumerOptions(read_ahead_messages=0, buffer_bytes=1, read_ahead_refill="empty", purge_after=math.inf, idle_timeout=10**400)
    ConsumerOptions(read_ahead_refill=100)
    TriggerOptions(max_run_time=None, operation_timeout=0.001)


def test_options_are_frozen() -> None:
    with pytest.raises(FrozenInstanceError):
        ConsumerOptions().purge_after = 1.0  # type: ignore[misc]


def test_repr_omits_password() -> None:
    assert "hush" not in repr(WorkerOptions(username="u", password="hush"))


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize(
    ("retry", "pauses"),
    [
        (Retry(3), [1.0, 2.0, 4.0]),
        (Retry(4, first=10, factor=3, ceiling=60), [10.0, 30.0, 60.0, 60.0]),
        (Retry(2, first=600.0), [600.0, 600.0]),
        (Retry(2, first=0), [0.0, 0.0]),
    ],
)
def test_retry_delay_grows_up_to_ceiling(retry: Retry, pauses: list[float]) -> None:
    assert [retry.pause(number) for number in range(1, retry.times + 1)] == pauses
    assert retry.budget == sum(pauses)
    assert retry.pause(10**6) == max(retry.first, retry.ceiling if retry.first else 0.0)
