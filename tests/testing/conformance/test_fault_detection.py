"""The conformance checks detect faults. Each fault below is injected into `ScriptedBackend` and must fail its check."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import JmsClientError
from jmsclient.message import PlainContent
from jmsclient.testing.conformance import CHECKS, CheckContext, Harness
from jmsclient.testing.scripted.backend import ScriptedBackend
from jmsclient.testing.scripted.links import ScriptedReceiver, ScriptedSender
from jmsclient.testing.scripted.session import ScriptedSession
from jmsclient.testing.scripted.state import Queues, ScriptedMessage, ScriptedState, ScriptedTransaction
from jmsclient.testing.scripted.transport import ScriptedTransport
from jmsclient.transport.contract import RELEASE, Arrival, Outcome, Receipt, Transport, TransportListener
from jmsclient.transport.registry import parse_url

Patch = pytest.MonkeyPatch


class ShortTimeoutHarness(Harness):
    wait_timeout = 0.3

    def __init__(self) -> None:
        self.backend = ScriptedBackend()

    def connect(self, listener: TransportListener) -> Transport:
        return self.backend.connect(parse_url(self.backend.url), listener, deadline=None)

    def lose_link(self, transport: Transport) -> None:
        self.backend.lose_link()


def replace_method(cls: type, name: str, wrap: Callable[[Any], Any]) -> Callable[[Patch], None]:
    """Return a function that injects a fault by replacing a method of `cls` with `make(original_method)`."""
    return lambda patch: patch.setattr(cls, name, wrap(getattr(cls, name)))


def push_without_demand(original: Any) -> Any:
    def push(self: ScriptedReceiver) -> bool:
        self.demand = max(self.demand, 1) if self.open else 0
        return bool(original(self))

    return push


def request_one_too_many(original: Any) -> Any:
    return lambda self, count: original(self, count + 1)


def request_without_adding(original: Any) -> Any:
    def request(self: ScriptedReceiver, count: int) -> None:
        self.demand = 0
        original(self, count)

    return request


def deliver_backwards(original: Any) -> Any:
    def take(self: Queues, *arguments: Any) -> list[ScriptedMessage]:
        return list(reversed(original(self, *arguments)))

    return take


def deliver_twice(original: Any) -> Any:
    def take(self: Queues, address: str, *arguments: Any) -> list[ScriptedMessage]:
        taken: list[ScriptedMessage] = original(self, address, *arguments)
        for held in taken[:1]:
            if held.content.body() != "the end" and not held.excluded_receivers:
                self.put(address, held.content)
        return taken

    return take


def settle_as_release(original: Any) -> Any:
    def settle(self: ScriptedReceiver, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        original(self, arrivals, RELEASE)

    return settle


def settle_but_keep_unsettled(original: Any) -> Any:
    def settle(self: ScriptedReceiver, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        held = {arrival.tag: self.unsettled[arrival.tag] for arrival in arrivals if arrival.tag in self.unsettled}
        original(self, arrivals, outcome)
        self.unsettled.update(held)

    return settle


def count_all(original: Any) -> Any:
    return lambda self, held, *, counted, **options: original(self, held, counted=True, **options)


def count_none(original: Any) -> Any:
    return lambda self, held, *, counted, **options: original(self, held, counted=False, **options)


def requeue_at_the_end(original: Any) -> Any:
    def requeue(self: Queues, held: ScriptedMessage, *, counted: bool, **options: Any) -> None:
        self.put(held.address, held.content, held.delivery_count + counted)

    return requeue


def do_nothing(original: Any) -> Any:
    return lambda self, *arguments, **options: None


def drain_only_the_demand(original: Any) -> Any:
    def drain(self: ScriptedReceiver) -> None:
        self.demand = 0

    return drain


def drain_without_deadline(original: Any) -> Any:
    return lambda self, deadline: self.transport.call(self._drain, None)


def ignore_detach(original: Any) -> Any:
    def detach(self: ScriptedReceiver) -> None:
        return

    return detach


def report_loss_twice(original: Any) -> Any:
    def die(self: ScriptedTransport, error: Exception) -> None:
        self._jobs.append(lambda: self._listener.lost(error))
        original(self, error)

    return die


def confirm_backwards(original: Any) -> Any:
    def send(self: ScriptedSender, *arguments: Any, **options: Any) -> list[Receipt]:
        return list(reversed(original(self, *arguments, **options)))

    return send


def discard_dead_letters(original: Any) -> Any:
    return lambda self, held, outcome: None


def roll_back_instead(original: Any) -> Any:
    return lambda self, queues: self.roll_back(queues)


def commit_instead(original: Any) -> Any:
    return lambda self, queues, **options: self.commit(queues)


def send_at_once(original: Any) -> Any:
    def write(self: ScriptedSender, content: PlainContent) -> str:
        message_id: str = original(self, content)
        transaction = self._session.transaction
        if transaction is not None:
            self._transport.state.queues.put(*transaction.sent.pop())
        return message_id

    return write


def browse_backwards(original: Any) -> Any:
    return lambda self, *arguments: list(reversed(original(self, *arguments)))


def consume_when_browsing(original: Any) -> Any:
    def seen(self: ScriptedReceiver) -> list[Arrival]:
        return self._take_next()

    return seen


def settle_unsent_messages(original: Any) -> Any:
    """Imitate a broker that settles messages that it has not yet sent to a `takes_all` receiver."""

    def taken(self: ScriptedReceiver) -> list[Arrival]:
        arrivals: list[Arrival] = original(self)
        if self.spec.takes_all:
            self.state.queues.take(self.address, self.number, 1000, self.transport.clock.monotonic())
        return arrivals

    return taken


def withdraw_without_effect(original: Any) -> Any:
    def withdraw(self: ScriptedReceiver) -> int:
        return self.demand

    return withdraw


FAULTS: dict[str, tuple[Callable[[Patch], None], str]] = {
    "pushes unasked": (replace_method(ScriptedReceiver, "push", push_without_demand), "nothing_arrives_before_it_is_requested"),
    "one too many": (replace_method(ScriptedReceiver, "request", request_one_too_many), "demands_add_up_and_are_never_exceeded"),
    "demand replaced": (
        replace_method(ScriptedReceiver, "request", request_without_adding),
        "demands_add_up_and_are_never_exceeded",
    ),
    "backwards": (replace_method(Queues, "take", deliver_backwards), "order_within_a_receiver_is_the_order_sent"),
    "twice": (replace_method(Queues, "take", deliver_twice), "two_receivers_never_get_the_same_message"),
    "accept releases": (replace_method(ScriptedReceiver, "settle", settle_as_release), "accept_removes"),
    "taken not removed": (
        replace_method(ScriptedReceiver, "settle", settle_as_release),
        "taken_messages_are_gone_whatever_happens",
    ),
    "all that waits settled": (
        replace_method(ScriptedReceiver, "_take_next", settle_unsent_messages),
        "what_is_all_taken_is_not_lost_by_an_orderly_end",
    ),
    "withdrawn in name": (
        replace_method(ScriptedReceiver, "withdraw", withdraw_without_effect),
        "what_is_withdrawn_brings_nothing",
    ),
    "settled twice": (replace_method(ScriptedReceiver, "settle", settle_but_keep_unsettled), "settling_twice_is_settling_once"),
    "release counted": (replace_method(Queues, "requeue", count_all), "release_gives_back_with_the_count_unchanged"),
    "unseen counted": (replace_method(Queues, "requeue", count_all), "close_of_a_session_counts_what_was_seen_and_nothing_else"),
    "retry not counted": (replace_method(Queues, "requeue", count_none), "retry_raises_the_count"),
    "seen not counted": (replace_method(Queues, "requeue", count_none), "close_of_a_receiver_returns_what_is_unsettled"),
    "loss not counted": (replace_method(Queues, "requeue", count_none), "a_lost_link_is_told_once_and_its_messages_come_back"),
    "place lost": (replace_method(Queues, "requeue", requeue_at_the_end), "a_released_message_returns_to_its_place"),
    "never given back": (replace_method(ScriptedSession, "end", do_nothing), "close_of_a_transport_closes_its_sessions"),
    "drain undelivered": (
        replace_method(ScriptedReceiver, "_drain", drain_only_the_demand),
        "drain_delivers_what_is_on_its_way_and_leaves_no_demand",
    ),
    "demand left": (
        replace_method(ScriptedReceiver, "_drain", do_nothing),
        "drain_delivers_what_is_on_its_way_and_leaves_no_demand",
    ),
    "demand left on empty": (replace_method(ScriptedReceiver, "_drain", do_nothing), "drain_of_an_empty_queue_returns"),
    "deadline ignored": (replace_method(ScriptedReceiver, "drain", drain_without_deadline), "what_waits_respects_its_deadline"),
    "open after close": (replace_method(ScriptedReceiver, "detach", ignore_detach), "nothing_is_delivered_after_close"),
    "streams after close": (
        replace_method(ScriptedReceiver, "detach", ignore_detach),
        "close_while_messages_stream_in_loses_none",
    ),
    "told twice": (
        replace_method(ScriptedTransport, "lose_connection", report_loss_twice),
        "a_lost_link_is_told_once_and_its_messages_come_back",
    ),
    "alive after loss": (replace_method(ScriptedTransport, "check_alive", do_nothing), "a_lost_link_is_dead_for_good"),
    "receipts mixed up": (replace_method(ScriptedSender, "send", confirm_backwards), "sends_are_confirmed_in_order"),
    "dead letter lost": (replace_method(ScriptedState, "_reject", discard_dead_letters), "a_dead_letter_does_what_reject_says"),
}
FAULTS |= {
    "commit rolls back": (
        replace_method(ScriptedTransaction, "commit", roll_back_instead),
        "what_is_sent_is_there_after_the_commit",
    ),
    "sent at once": (replace_method(ScriptedSender, "_write", send_at_once), "what_is_sent_is_gone_after_the_rollback"),
    "rollback commits": (
        replace_method(ScriptedTransaction, "roll_back", commit_instead),
        "what_is_accepted_comes_again_after_the_rollback_counted_and_first",
    ),
    "accepted comes again": (
        replace_method(ScriptedTransaction, "commit", roll_back_instead),
        "what_is_accepted_is_gone_after_the_commit",
    ),
    "rollback not counted": (
        replace_method(Queues, "requeue", count_none),
        "what_is_accepted_comes_again_after_the_rollback_counted_and_first",
    ),
    "rolled back to the end": (
        replace_method(Queues, "requeue", requeue_at_the_end),
        "what_is_accepted_comes_again_after_the_rollback_counted_and_first",
    ),
    "transaction left open": (replace_method(ScriptedSession, "_undo", do_nothing), "a_closed_session_rolls_back_at_once"),
    "commits anywhere": (replace_method(ScriptedSession, "commit", do_nothing), "a_session_that_is_not_transacted_refuses"),
    "shown backwards": (
        replace_method(ScriptedReceiver, "_browse_next", browse_backwards),
        "a_browser_shows_all_in_order_and_changes_nothing",
    ),
    "browser takes": (
        replace_method(ScriptedReceiver, "_browse_next", consume_when_browsing),
        "a_browser_shows_all_in_order_and_changes_nothing",
    ),
    "deleted while in use": (
        replace_method(ScriptedSession, "delete_temporary", do_nothing),
        "a_temporary_queue_is_its_connections_own",
    ),
}
BY_NAME = {check.name: check for check in CHECKS}


class DeadLetterHarness(ShortTimeoutHarness):
    def error_destination(self, queue: Destination) -> Destination:
        return parse_destination(self.backend.error_destination)


def run_check(context: CheckContext, name: str) -> None:
    BY_NAME[name].run(context)
    context.finish()


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.slow_except(8)
def test_injected_fault_fails_its_check(fault: str) -> None:
    inject, name = FAULTS[fault]
    with pytest.MonkeyPatch.context() as patch:
        inject(patch)
        context = CheckContext(DeadLetterHarness())
        with pytest.raises((AssertionError, JmsClientError, pytest.fail.Exception)):  # pytest.fail.Exception covers "did not raise"
            run_check(context, name)
    for transport in context._transports:
        transport.close(None)


def test_checks_have_unique_names_and_cite_rules() -> None:
    assert len(CHECKS) >= 20
    assert len(BY_NAME) == len(CHECKS)
    assert all(check.rule for check in CHECKS)
