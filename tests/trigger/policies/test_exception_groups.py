"""Tests that an exception group is retried only if all its members are retryable (TR-57)."""

from __future__ import annotations

import pytest

from jmsclient import Delivery, RequestTimeoutError, Retry, TransientError, Worker


def group(*members):
    return ExceptionGroup("calls", members)


def attempts_and_letter(jms, error, retry):
    worker, attempts = Worker(history="memory:"), []

    @worker.trigger("orders", retry=retry)
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        raise error

    jms.run(worker)
    jms.send("orders", "order")
    (letter,) = jms.dead_letters
    return len(attempts), letter


@pytest.mark.parametrize(
    ("error", "retry", "attempts"),
    [
        (group(ConnectionRefusedError(), group(TransientError("busy", retry_after=0.01))), 1, 2),
        (group(ConnectionRefusedError(), group(ValueError())), 1, 1),
        (group(KeyError()), Retry(1, on=(LookupError,)), 2),
        (group(ValueError()), Retry(1, on=(ExceptionGroup,)), 2),
        (group(ValueError(), RequestTimeoutError("no reply")), Retry(1, on=(Exception,)), 1),
    ],
)
def test_exception_group_is_retried_if_all_members_are_retryable(jms, error, retry, attempts):
    assert attempts_and_letter(jms, error, retry)[0] == attempts


def test_dead_letter_lists_exception_group_members(jms):
    _, letter = attempts_and_letter(jms, group(ConnectionRefusedError("down"), group(ValueError("no price"))), None)
    text = letter.properties["JMS_jmsclient_error_text"]
    assert "ConnectionRefusedError: down" in text
    assert "ValueError: no price" in text
