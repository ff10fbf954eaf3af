"""Brings about each situation on a running worker. `PROOFS` names the provocations of each sentence.

A provocation gets a fresh `Rig`, and the statement under test, whose numbers it checks. It returns what it saw.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Any

import httpx2
import pytest

from jmsclient import InDoubtError, Status, TransientError
from jmsclient.cli.explanation.sentences import Consequence, Mark, Sentence, Statement
from jmsclient.testing.fixture.crash_steps import Crash
from jmsclient.trigger.pipeline import history_outage
from jmsclient.trigger.pipeline.shutdown import DEFAULT_GRACE
from tests.scenarios.explain.rig import BUFFER, HOLD, HOLD_ON_THREAD, LEASE, NAME, OK, InStep, OwnError, Rig, Seen
from tests.support.waiting import TIMEOUT, wait_until

Provocation = Callable[[Rig, Statement], Seen]
LOST, TWICE, BLOCKS = (frozenset([mark]) for mark in Mark)
BACKLOG = [f"b{number}" for number in range(BUFFER - 1)]
"""The messages that fill the read ahead buffer while one call runs."""


def temporary_error(rig: Rig) -> type[Exception]:
    return OwnError if rig.configuration["retry"] == "own_error" else ConnectionRefusedError


def one_handler(rig: Rig) -> dict[str, Any]:
    """Return the change of settings with which a held call keeps all later messages in the buffer."""
    return {"form": "serial"} if rig.configuration["form"] in ("concurrent", "keyed") else {}


def without_locks(rig: Rig) -> dict[str, Any]:
    """Return the change of settings with which a held call does not lock SQLite for all others."""
    return {"history": "durable"} if rig.configuration["history"] == "transaction" else {}


def hold_first(rig: Rig, *script: Any) -> None:
    rig.send("a", *script)
    rig.until(lambda: rig.calls["a"])


def elapse(rig: Rig, seconds: float, has_happened: Callable[[], object], *, since: float) -> None:
    """Check that something happens `seconds` after a time, and not earlier."""
    rig.clock.advance(0.8 * seconds)
    threading.Event().wait(0.005)  # a worker that acts too early gets the chance to
    assert not has_happened() or rig.clock.monotonic() >= since + seconds, "it happened too early"
    rig.clock.advance(0.2 * seconds)
    wait_until(has_happened, TIMEOUT, message=rig.log)


def check_pause(rig: Rig) -> Seen:
    """Check that a paused trigger runs no further message until it is resumed in the stated way."""
    rig.until(lambda: rig.is_paused and not rig.trigger.active_messages)
    rig.send("later")
    rig.clock.advance(120)
    assert rig.is_paused
    assert not rig.calls["later"]
    rig.scripts.clear()
    rig.answer = Status.DUPLICATE
    rig.is_healthy = True
    if rig.configuration["on_retry_failure"] != "monitor":
        rig.trigger.resume()
    rig.until(lambda: rig.calls["later"] or rig.clock.advance(0 if rig.trigger.reason is None else 10))
    return Seen(Consequence.PAUSES, BLOCKS)


# -- repeats ------------------------------------------------------------------------------------------------------------


def repeat(rig: Rig, _: Statement, **differences: Any) -> Seen:
    rig.start()
    rig.send("a", **{name: value for name, value in differences.items() if name != "body"})
    rig.settle()
    rig.send("b", repeats="a", **differences)
    rig.settle()
    return rig.seen("b")


repeat_without_uuid = partial(repeat, uuid=None)
repeat_with_another_body = partial(repeat, body={"id": "a", "changed": True})


def repeat_until_forgotten(rig: Rig, statement: Statement) -> Seen:
    rig.start()
    rig.send("a")
    rig.settle()
    rig.clock.advance(0.98 * statement.seconds)
    rig.send("b", repeats="a")
    rig.settle()
    seen = rig.seen("b")
    rig.clock.advance(0.03 * statement.seconds)
    rig.send("c", repeats="a")
    rig.settle()
    assert "c" in rig.succeeded, "the history remembers for longer"
    return seen


def answered_repeat(rig: Rig, statement: Statement) -> Seen:
    seen = repeat(rig, statement)
    return replace(seen, outcome=Consequence.ANSWERED) if rig.answered == ["b"] else seen


def repeat_after_restart(rig: Rig, _: Statement) -> Seen:
    rig.start()
    rig.send("a")
    rig.settle()
    rig.stop()
    rig.restart()
    rig.send("b", repeats="a")
    rig.settle()
    return rig.seen("b")


def repeat_while_running(rig: Rig, _: Statement) -> Seen:
    rig.start()
    rig.history.claim(NAME, "a", source="key" if rig.configuration["id_from"] else "uuid", lease=LEASE)  # another worker's run
    rig.send("b", repeats="a")
    rig.settle()
    seen = rig.seen("b")
    if rig.events("b", "parked"):  # the history lists the copy only when the other run has ended
        rig.clock.advance(LEASE + 1)
        return rig.seen("b")
    return replace(seen, marks=seen.marks | TWICE) if rig.calls["b"] else seen


# -- kills --------------------------------------------------------------------------------------------------------------


def kill(rig: Rig, _: Statement, *, restart_after: float = LEASE + 1) -> Seen:
    rig.start()
    rig.send("a", Crash)
    rig.await_kill()
    rig.restart(after=restart_after)
    return rig.seen("a")


kill_and_restart_at_once = partial(kill, restart_after=0)


def kill_in_transaction(rig: Rig, _: Statement) -> Seen:
    with closing(sqlite3.connect(rig.database)) as database:
        database.execute("CREATE TABLE bookings (id)")
        rig.start()
        rig.send("a", (lambda: rig.transaction.connection.execute("INSERT INTO bookings VALUES (1)"), Crash))
        rig.await_kill()
        rig.restart()
        assert database.execute("SELECT * FROM bookings").fetchall() == []
    return rig.seen("a")


def kill_group(rig: Rig, statement: Statement) -> Seen:
    rig.start()
    rig.trigger.suspend()  # so that the messages arrive together
    wait_until(lambda: any(event.name == "suspended" for event in rig.all_events))
    labels = BACKLOG[: statement.count + 1]
    for label in labels:
        rig.send(label, (HOLD, Crash))
    rig.trigger.resume()
    rig.until(lambda: rig.calls[labels[0]] and rig.trigger.active_messages >= statement.count)
    assert rig.trigger.active_messages == statement.count
    rig.release()
    rig.await_kill()
    rig.restart()
    return shared(rig, labels[: statement.count])


def shared(rig: Rig, labels: list[str]) -> Seen:
    if any(map(rig.keeps_returning, labels)):
        rig.until(lambda: all(rig.deliveries(label) > 1 for label in labels))
        return Seen(Consequence.SHARED, BLOCKS)
    first, *others = map(rig.seen, labels)
    return replace(first, outcome=Consequence.SHARED) if all(seen.outcome is first.outcome for seen in others) else first


# -- errors -------------------------------------------------------------------------------------------------------------


def fail(rig: Rig, _: Statement, error: type[Exception] | None = KeyError) -> Seen:
    rig.start()
    rig.send("a", error or temporary_error(rig))
    rig.settle()
    return rig.seen("a")


fail_temporarily = partial(fail, error=None)


def fail_once(rig: Rig, _: Statement) -> Seen:
    rig.start(retry=None)
    rig.send("a", KeyError, OK)
    rig.settle()
    return rig.seen("a")


def fail_without_retry(rig: Rig, statement: Statement, error: type[Exception] | None = KeyError) -> Seen:
    seen = fail(rig, statement, error)
    assert len(rig.calls["a"]) == 1 or rig.deliveries("a") > 1, "the error was retried"
    return seen


def report_doubt(rig: Rig, statement: Statement) -> Seen:
    seen = fail(rig, statement, InDoubtError)
    assert len(rig.calls["a"]) == 1
    return seen


def interrupt(rig: Rig, statement: Statement, error: type[Exception] = TimeoutError) -> Seen:
    seen = fail(rig, statement, error)
    assert len(rig.calls["a"]) == 1
    return seen


def pause_after_interruption(rig: Rig, statement: Statement) -> Seen:
    interrupt(rig, statement)
    return check_pause(rig)


def count_retries(rig: Rig, statement: Statement, error: type[Exception] | None = None) -> Seen:
    rig.start(on_error="dead_letter")
    rig.send("a", error or temporary_error(rig))
    rig.settle()
    first, *retries = rig.calls["a"]
    assert len(retries) == statement.count
    assert 0.75 * statement.seconds <= retries[-1] - first <= statement.seconds + 2 * TIMEOUT
    return Seen(Consequence.RUNS_AGAIN, TWICE)


def pause_after_error(rig: Rig, statement: Statement) -> Seen:
    fail_temporarily(rig, statement)
    calls = len(rig.calls["a"])
    assert (calls > 1) == (statement.sentence is Sentence.EXHAUSTED_PAUSES)
    seen = check_pause(rig)
    rig.settle()
    assert len(rig.calls["a"]) > calls or rig.asked or rig.events("a", "in_doubt"), "the message was not tried again"
    return replace(seen, marks=seen.marks | rig.seen("a").marks)


def fail_batch(rig: Rig, _: Statement) -> Seen:
    rig.start(retry=None, suspend_after=None, on_error="dead_letter")
    for label, step in (("a", KeyError), ("b", OK), ("c", OK)):
        rig.send(label, step)
    rig.settle()
    if rig.succeeded:
        assert [len(rig.calls[label]) for label in "abc"] == [2, 2, 2]
        return rig.seen("b")
    return shared(rig, ["a", "b", "c"])


def fail_many(rig: Rig, statement: Statement) -> Seen:
    rig.start(retry=None, on_error="dead_letter")
    for label in BACKLOG[: statement.count]:
        assert not rig.is_paused
        rig.send(label, KeyError)
        rig.settle()
    return check_pause(rig)


def invalid_body(rig: Rig, statement: Statement, **properties: Any) -> Seen:
    rig.start()
    rig.send("a", body="not JSON", **properties)
    rig.settle()
    assert not rig.calls["a"]
    if statement.sentence in (Sentence.INVALID, Sentence.INVALID_RETRIED):
        assert bool(rig.events("a", "retrying")) == (statement.sentence is Sentence.INVALID_RETRIED)
    return rig.seen("a")


invalid_body_without_key = partial(invalid_body, order=None)


def exceed_limit(rig: Rig, statement: Statement) -> Seen:
    rig.persistent = True  # only a message that the broker keeps can return
    rig.start(retry=None, on_error="redeliver", in_doubt="run", resolver=None, history_unavailable="suspend")
    rig.send("a", KeyError)
    rig.until(lambda: rig.is_idle)
    assert len(rig.calls["a"]) == statement.count
    return Seen(Consequence.DEAD_LETTERED) if rig.dead_letters()["a"] else Seen(Consequence.DROPPED, LOST)


# -- hangs --------------------------------------------------------------------------------------------------------------


def hang_for_ever(rig: Rig, _: Statement) -> Seen:
    rig.start()
    hold_first(rig, HOLD)
    for _step in range(20):
        rig.clock.advance(LEASE / 4)
    assert (rig.trigger.calls, len(rig.calls["a"])) == (1, 1)
    rig.release()
    rig.settle()
    assert not rig.events("a", "in_doubt", "handler_failed", "retrying")
    return Seen(Consequence.WAITS, BLOCKS)


def time_out(rig: Rig, statement: Statement, step: str, *script: Any) -> None:
    started = rig.clock.monotonic()
    hold_first(rig, (step, Crash if step == HOLD and rig.configuration["is_async"] else KeyError), *script)
    seconds = statement.seconds or rig.configuration["timeout"]
    names = ("in_doubt", "handler_failed", "retrying", "batch_rolled_back")
    elapse(rig, seconds, lambda: rig.events("a", *names) or rig.is_paused, since=started)


def hang_on_thread(rig: Rig, statement: Statement) -> Seen:
    rig.start()
    if rig.configuration["is_async"]:
        started = rig.clock.monotonic()
        hold_first(rig, HOLD_ON_THREAD)
        wait_until(rig.is_holding.is_set)
        elapse(rig, rig.configuration["timeout"], lambda: rig.events("a", "in_doubt"), since=started)
    else:
        time_out(rig, statement, HOLD)
    rig.release()
    rig.settle()
    if not rig.configuration["is_async"]:
        rig.until(lambda: any(event.name == "handler_ended_late" for event in rig.all_events))
    return rig.seen("a")


def hang_until_cancelled(rig: Rig, statement: Statement) -> Seen:
    rig.start()
    time_out(rig, statement, HOLD, KeyError)
    assert not rig.events("a", "retrying")
    rig.settle()
    return rig.seen("a")


def hang_once(rig: Rig, statement: Statement) -> Seen:
    rig.start()
    time_out(rig, statement, HOLD, OK)
    if rig.configuration["retry"] is None:
        check_pause(rig)
    rig.settle()
    return rig.seen("a")


def pause_after_hang(rig: Rig, statement: Statement) -> Seen:
    hang_on_thread(rig, statement)
    return check_pause(rig)


def hang_with_locks(rig: Rig, statement: Statement) -> Seen:
    rig.start()
    time_out(rig, statement, HOLD)
    with closing(sqlite3.connect(rig.database, timeout=0)) as database, pytest.raises(sqlite3.OperationalError, match="locked"):
        database.execute("BEGIN IMMEDIATE")
    return Seen(Consequence.WAITS, BLOCKS)


def hang_in_batch(rig: Rig, _: Statement) -> Seen:
    rig.start(on_retry_failure="throw")
    for label, script in (("a", [(HOLD, KeyError), OK]), ("b", []), ("c", [])):
        rig.send(label, *script)
    rig.until(lambda: rig.calls["a"])
    rig.clock.advance(rig.configuration["timeout"])
    wait_until(lambda: rig.events("a", "batch_rolled_back"), message=rig.log)
    rig.release()
    rig.settle()
    assert [len(rig.calls[label]) for label in "abc"] == [2, 2, 2]
    return rig.seen("b")


# -- steps --------------------------------------------------------------------------------------------------------------


def fail_in_step(rig: Rig, _: Statement, *, has_lookup: bool = False, **properties: Any) -> Seen:
    rig.start()
    rig.send("a", InStep(InDoubtError, has_lookup), **properties)
    return after_reruns(rig)


def after_reruns(rig: Rig) -> Seen:
    rig.until(lambda: rig.events("a", "parked") and not rig.trigger.active_messages)
    rig.trigger.resume()
    rig.until(lambda: not rig.is_paused)
    rig.jms.settled()
    return rig.seen("a")


def kill_in_step(rig: Rig, _: Statement) -> Seen:
    rig.start()
    rig.kill_at("before a step is called")
    rig.send("a", InStep(KeyError))
    rig.await_kill()
    rig.restart(scripts=dict(rig.scripts))  # under abandoned="retry", the handler runs up to its step
    return after_reruns(rig)


def hang_in_step(rig: Rig, _: Statement) -> Seen:
    rig.start()
    rig.send("a", InStep(HOLD, has_lookup=True))
    wait_until(rig.is_holding.is_set, message=rig.log)
    rig.clock.advance(rig.configuration["timeout"])
    wait_until(lambda: rig.events("a", "parked"), message=rig.log)
    rig.release()
    return after_reruns(rig)


def follow_parked_step(rig: Rig, _: Statement) -> Seen:
    rig.start(on_retry_failure="throw", suspend_after=None)
    rig.send("a", InStep(InDoubtError))
    rig.settle()
    rig.send("b", customer="a")
    [parked] = rig.jms.in_doubt
    rig.jms.decide(parked, done=True)
    rig.jms.settled()
    return Seen(Consequence.IN_ORDER if rig.succeeded == ["a", "b"] else Consequence.OVERTAKEN)


def resume_on_trial(rig: Rig, _: Statement) -> Seen:
    rig.start(**without_locks(rig))
    for label in BACKLOG[: rig.trigger.declaration.suspend_after]:
        rig.send(label, InDoubtError)
        rig.settle()
    rig.until(lambda: rig.is_paused)
    rig.send("a", HOLD)
    rig.send("b", HOLD)
    rig.is_healthy = True
    rig.until(lambda: rig.calls["a"] or rig.calls["b"])
    threading.Event().wait(0.1)  # a second call gets the chance to start
    has_waited = not (rig.calls["a"] and rig.calls["b"])
    rig.release()
    rig.until(lambda: {"a", "b"} <= set(rig.succeeded))
    return Seen(Consequence.WAITS if has_waited else Consequence.RUNS)


# -- the history --------------------------------------------------------------------------------------------------------


def outage(rig: Rig, _: Statement, *, repeats: str | None = "a") -> Seen:
    rig.start()
    rig.send("a")
    rig.settle()
    rig.is_history_down = True
    rig.send("b", repeats=repeats)

    def is_suspended() -> bool:
        return bool(rig.trigger.reason == history_outage.REASON)

    rig.until(lambda: is_suspended() or rig.is_held_up or rig.is_parking or rig.calls["b"] or rig.events("b", "acknowledged"))
    has_waited = is_suspended() and not rig.calls["b"]
    rig.is_history_down = False
    rig.settle()
    seen = rig.seen("b")
    return (
        replace(seen, outcome=Consequence.WAITS)
        if has_waited and seen.outcome in (Consequence.RUNS_AGAIN, Consequence.SKIPPED)
        else seen
    )


outage_with_new_message = partial(outage, repeats=None)


def lose_parked(rig: Rig, _: Statement) -> Seen:
    rig.start(in_doubt=None)
    rig.send("a", InDoubtError)
    rig.settle()
    assert rig.place("a") is Consequence.PARKED
    rig.stop()
    rig.lose_history()
    rig.restart()
    return rig.seen("a")


def lose_completed(rig: Rig, _: Statement) -> Seen:
    rig.start()
    rig.send("a")
    rig.settle()
    rig.stop()
    rig.lose_history()
    rig.restart()
    rig.send("b", repeats="a")
    rig.settle()
    return rig.seen("b")


def lose_claim(rig: Rig, _: Statement, *, noticed: bool = True) -> Seen:
    rig.start()
    rig.send("a", Crash)
    rig.await_kill()
    rig.lose_history(noticed=noticed)
    rig.restart()
    return rig.seen("a")


def lose_claim_unnoticed(rig: Rig, statement: Statement) -> Seen:
    seen = lose_claim(rig, statement, noticed=False)
    assert seen.outcome is Consequence.RUNS_AGAIN
    return seen


# -- the resolver -------------------------------------------------------------------------------------------------------


def resolve(rig: Rig, statement: Statement, answer: object, *, after_crash: bool = False) -> Seen:
    """Provoke the first situation in which the worker asks the resolver, which gives this answer."""
    for provoke in (kill, fail_once, outage_with_new_message, lose_claim):
        if after_crash and provoke is outage_with_new_message:
            continue
        with rig.fresh_copy() as trial:
            trial.answer = answer
            trial.looks_past_resolver = True
            if provoke in (outage_with_new_message, lose_claim) and trial.configuration["history"] in (None, "memory"):
                break
            seen = provoke(trial, statement)
            if trial.asked:
                return check_pause(trial) if trial.is_paused else seen
    raise AssertionError("the resolver is never asked")


# -- stops --------------------------------------------------------------------------------------------------------------


def stop_during_long_call(rig: Rig, statement: Statement) -> Seen:
    rig.start()
    hold_first(rig, (HOLD, Crash))
    requested = rig.clock.monotonic()
    rig.request_stop()
    with ThreadPoolExecutor(1) as pool:
        stop = pool.submit(rig.stop, grace=None)
        try:
            elapse(rig, statement.seconds, stop.done, since=requested)
        finally:
            rig.release()
    stop.result()
    rig.restart()
    return rig.seen("a")


def fill_buffer(rig: Rig, first: Any, *script: Any) -> None:
    """Hold a call, and wait until later messages are in the buffer."""
    hold_first(rig, first)
    for label in BACKLOG:
        rig.send(label, *script)
    wanted = BUFFER if rig.trigger.read_ahead.status.name in ("YES", "BACKLOG") and not rig.persistent else 2
    wait_until(lambda: rig.trigger.read_ahead.fetched >= wanted, TIMEOUT, message=rig.log)


def stop_with_slow_backlog(rig: Rig, statement: Statement) -> Seen:
    waits_for_history = rig.configuration["history_unavailable"] == "suspend"  # otherwise SQLite's lock counts as an outage
    rig.start(**one_handler(rig), **({} if waits_for_history else without_locks(rig)))
    fill_buffer(rig, HOLD, partial(rig.clock.advance, 20))
    rig.request_stop()
    if statement.sentence is Sentence.STOP_DELIVERS_ALL:
        rig.clock.advance(DEFAULT_GRACE + 10)
    rig.release()
    rig.stop(grace=None)
    if {"a", *BACKLOG} <= set(rig.succeeded):
        return Seen(Consequence.RUNS)
    unstarted = [label for label in BACKLOG if label not in rig.succeeded]
    rig.restart()
    return buffer_outcome(rig, unstarted)


def buffer_outcome(rig: Rig, labels: list[str]) -> Seen:
    places = {rig.place(label) for label in labels}
    if Consequence.LOST in places:
        return Seen(Consequence.LOST, LOST)
    return Seen(Consequence.KEPT) if places == {Consequence.RUNS_AGAIN} else Seen(Consequence.SHARED)


def kill_with_buffer(rig: Rig, statement: Statement, *, queue_default: str | None = None) -> Seen:
    rig.persistent = False
    if queue_default:
        rig.jms._broker.transport.administration().create_queue(NAME, default_read_ahead=queue_default)
    rig.start(source="queue", form="serial", in_doubt="run", resolver=None, history_unavailable="suspend")
    fill_buffer(rig, (HOLD, Crash))
    further = [f"c{number}" for number in range(3)]
    for label in further:
        rig.send(label)
    rig.release()
    rig.await_kill()
    rig.restart()
    lost = [label for label in BACKLOG + further if rig.place(label) is Consequence.LOST]
    assert statement.sentence is not Sentence.READ_AHEAD_ON or statement.count - 1 <= len(lost) <= statement.count
    return buffer_outcome(rig, BACKLOG)


kill_with_buffer_of_eager_queue = partial(kill_with_buffer, queue_default="yes")


def queue_decides_read_ahead(rig: Rig, statement: Statement) -> Seen:
    with rig.fresh_copy() as usual:
        assert kill_with_buffer(usual, statement).outcome is Consequence.KEPT
    seen = kill_with_buffer_of_eager_queue(rig, statement)
    assert seen.outcome is Consequence.LOST
    return seen


# -- outgoing messages --------------------------------------------------------------------------------------------------


def kill_while_sending(rig: Rig, _: Statement, step: str, *, loses_history: bool = False) -> Seen:
    rig.answer = Status.DUPLICATE
    rig.start()
    rig.kill_at(f"{step} a send to invoices")
    rig.send("a")
    rig.await_kill()
    if loses_history:
        rig.lose_history()
    rig.restart(after=0 if rig.configuration["in_progress"] == "in_doubt" else LEASE + 1)
    return invoices(rig)


kill_before_send = partial(kill_while_sending, step="before")
kill_after_send = partial(kill_while_sending, step="after")
lose_outbox = partial(kill_before_send, loses_history=True)


def invoices(rig: Rig) -> Seen:
    sent = rig.jms.messages("invoices")
    if len(sent) > 1:
        is_from_outbox = rig.configuration["sends"] == "outbox" and len(rig.calls["a"]) == 1
        assert not is_from_outbox or len({message.properties["uuid"] for message in sent}) == 1
        return Seen(Consequence.SENT_TWICE, TWICE)
    return Seen(Consequence.SENT_ONCE) if sent else Seen(Consequence.UNSENT, LOST)


def kill_before_commit(rig: Rig, statement: Statement) -> Seen:
    seen = kill_after_send(rig, statement)
    has_completed = "a" in rig.succeeded
    return Seen(Consequence.SENT_ONCE) if seen.outcome is (Consequence.SENT_ONCE if has_completed else Consequence.UNSENT) else seen


def kill_before_handler_returns(rig: Rig, statement: Statement) -> Seen:
    rig.answer = Status.DUPLICATE
    (kill_and_restart_at_once if rig.configuration["in_progress"] == "in_doubt" else kill)(rig, statement)
    return invoices(rig)


# -- order and topics ---------------------------------------------------------------------------------------------------


def retry_first_of_three(rig: Rig, statement: Statement) -> Seen:
    rig.retry_delay = 2 * TIMEOUT
    rig.start(retry="default")
    for label, script in (("a", [ConnectionRefusedError, OK]), ("b", []), ("c", [])):
        rig.send(label, *script, customer="one")
    if statement.sentence is Sentence.ORDER_NONE:
        wait_until(lambda: rig.succeeded, message=rig.log)  # without skipping the delay, which a busy machine may need
    rig.settle()
    return Seen(Consequence.IN_ORDER if rig.succeeded == ["a", "b", "c"] else Consequence.OVERTAKEN)


def set_first_aside(rig: Rig, _: Statement, in_doubt: str | None = None) -> Seen:
    rig.start(in_doubt=in_doubt)
    hold_first(rig, (HOLD, InDoubtError))
    rig.send("b", customer="a")
    rig.release()
    rig.settle()
    assert rig.place("a") in (Consequence.PARKED, Consequence.DEAD_LETTERED)
    return Seen(Consequence.OVERTAKEN if rig.succeeded == ["b"] else Consequence.IN_ORDER)


def second_process(rig: Rig, _: Statement) -> Seen:
    rig.start(**without_locks(rig))
    hold_first(rig, HOLD)
    rig.start()
    for number in range(2 * BUFFER):
        rig.send(f"b{number}", customer="a")
    wait_until(lambda: rig.succeeded, message=rig.log)
    return Seen(Consequence.OVERTAKEN)


def second_process_stands_by(rig: Rig, _: Statement) -> Seen:
    rig.start(**without_locks(rig))
    hold_first(rig, HOLD)
    rig.start()
    labels = [f"b{number}" for number in range(2 * BUFFER)]
    for label in labels:
        rig.send(label, customer="a")
    assert rig.trigger.role == "standby"
    rig.release()
    rig.settle()
    assert rig.succeeded == ["a", *labels]
    return Seen(Consequence.IN_ORDER)


def publish_while_down(rig: Rig, _: Statement, *, has_run: bool = True) -> Seen:
    if has_run:
        rig.start()
        rig.stop()
    rig.send("a")
    rig.restart()
    return buffer_outcome(rig, ["a"])


publish_before_first_start = partial(publish_while_down, has_run=False)


def publish_to_two_processes(rig: Rig, _: Statement) -> Seen:
    rig.start()
    rig.start()
    rig.send("a")
    rig.until(lambda: len(rig.succeeded) == 2)
    return rig.seen("a")


PROOFS: dict[Sentence, tuple[Provocation, ...]] = {
    Sentence.REPEAT_UNCHECKED: (repeat,),
    Sentence.REPEAT_SKIPPED: (repeat_until_forgotten,),
    Sentence.REPEAT_ANSWERED: (answered_repeat,),
    Sentence.REPEAT_CHANGED: (repeat_with_another_body,),
    Sentence.REPEAT_WHILE_RUNNING: (repeat_while_running,),
    Sentence.REPEAT_WITHOUT_UUID: (repeat_without_uuid,),
    Sentence.REPEAT_ELSEWHERE: (repeat_after_restart,),
    Sentence.KILLED: (kill, kill_and_restart_at_once),
    Sentence.KILLED_IN_TRANSACTION: (kill_in_transaction,),
    Sentence.KILLED_IN_GROUP: (kill_group,),
    Sentence.RESOLVER_NEW: (partial(resolve, answer=Status.NEW),),
    Sentence.RESOLVER_DUPLICATE: (partial(resolve, answer=Status.DUPLICATE),),
    Sentence.RESOLVER_MAY_LOSE_SENDS: (partial(resolve, answer=Status.DUPLICATE, after_crash=True),),
    Sentence.RESOLVER_DOUBTS: (partial(resolve, answer=InDoubtError("the lookup got no answer")),),
    Sentence.RESOLVER_UNSURE: (partial(resolve, answer=Status.IN_DOUBT),),
    Sentence.RESOLVER_PAUSES: (partial(resolve, answer=TransientError("the lookup is down")),),
    Sentence.RETRIED: (count_retries,),
    Sentence.CLIENT_RETRIED: (partial(count_retries, error=httpx2.ReadTimeout), partial(count_retries, error=httpx2.ConnectError)),
    Sentence.CLIENT_EXHAUSTED: (partial(fail, error=httpx2.ConnectError),),
    Sentence.EXHAUSTED: (fail_temporarily, fail_without_retry),
    Sentence.EXHAUSTED_BY_ANY: (fail,),
    Sentence.EXHAUSTED_PAUSES: (pause_after_error,),
    Sentence.ERROR_PAUSES: (pause_after_error,),
    Sentence.INTERRUPTED: (report_doubt, interrupt, partial(interrupt, error=ConnectionResetError)),
    Sentence.INTERRUPTED_PAUSES: (pause_after_interruption,),
    Sentence.OTHER_ERROR: (fail_without_retry,),
    Sentence.NOT_RETRIED: (partial(fail_without_retry, error=ConnectionRefusedError),),
    Sentence.BATCH_FAILS: (fail_batch,),
    Sentence.BATCH_SPLITS: (fail_batch,),
    Sentence.DOUBT_REPORTED: (report_doubt,),
    Sentence.FAILURES_PAUSE: (fail_many,),
    Sentence.TRIAL: (resume_on_trial,),
    Sentence.STEP_PARKED: (fail_in_step,),
    Sentence.STEP_KILLED: (kill_in_step,),
    Sentence.STEP_RERUN: (partial(fail_in_step, has_lookup=True),),
    Sentence.STEP_TIMED_OUT: (hang_in_step,),
    Sentence.STEP_GROUPED: (partial(fail_in_step, has_lookup=True, JMSXGroupID="one"),),
    Sentence.HANG_UNLIMITED: (hang_for_ever,),
    Sentence.HANG_ABANDONED: (hang_on_thread,),
    Sentence.HANG_CANCELLED: (hang_until_cancelled,),
    Sentence.HANG_RETRIED: (hang_once,),
    Sentence.HANG_ON_THREAD: (hang_on_thread,),
    Sentence.HANG_PAUSES: (pause_after_hang,),
    Sentence.HANG_LOCKS: (hang_with_locks,),
    Sentence.HANG_SPLITS: (hang_in_batch,),
    Sentence.INVALID: (invalid_body,),
    Sentence.INVALID_RETRIED: (invalid_body,),
    Sentence.INVALID_PAUSES: (invalid_body,),
    Sentence.INVALID_KEY: (invalid_body_without_key,),
    Sentence.OVER_LIMIT: (exceed_limit,),
    Sentence.OUTAGE_WAITS: (outage, outage_with_new_message),
    Sentence.OUTAGE_UNCHECKED: (outage,),
    Sentence.OUTAGE_DOUBTED: (outage_with_new_message,),
    Sentence.LOSS_PARKED: (lose_parked,),
    Sentence.LOSS_OUTBOX: (lose_outbox,),
    Sentence.LOSS_REPEAT: (lose_completed,),
    Sentence.LOSS_REDELIVERY: (lose_claim, lose_claim_unnoticed),
    Sentence.STOP_RUNNING: (stop_during_long_call,),
    Sentence.STOP_BUFFERED: (stop_with_slow_backlog,),
    Sentence.STOP_UNSUBSCRIBED: (stop_with_slow_backlog,),
    Sentence.STOP_DELIVERS_ALL: (stop_with_slow_backlog,),
    Sentence.STOP_CUTS_SHORT: (stop_with_slow_backlog,),
    Sentence.STOP_DISCARDS: (stop_with_slow_backlog,),
    Sentence.SENT_AGAIN: (kill_after_send,),
    Sentence.SENT_PERHAPS: (kill_before_send,),
    Sentence.SENT_IN_TRANSACTION: (kill_before_commit,),
    Sentence.SENT_FROM_OUTBOX: (kill_after_send,),
    Sentence.SENT_FROM_MEMORY: (kill_before_send,),
    Sentence.NEVER_SENT: (kill_before_handler_returns,),
    Sentence.ORDER_NONE: (retry_first_of_three,),
    Sentence.ORDER_SERIAL: (retry_first_of_three,),
    Sentence.ORDER_KEYED: (retry_first_of_three,),
    Sentence.ORDER_SET_ASIDE: (set_first_aside,),
    Sentence.ORDER_HELD: (follow_parked_step,),
    Sentence.ORDER_OTHERS_SET_ASIDE: (partial(set_first_aside, in_doubt="run"),),
    Sentence.ORDER_ELECTED: (second_process_stands_by,),
    Sentence.ORDER_NO_REPLICAS: (second_process,),
    Sentence.TOPIC_MISSED: (publish_while_down,),
    Sentence.TOPIC_KEPT: (publish_while_down,),
    Sentence.TOPIC_NOT_YET: (publish_before_first_start,),
    Sentence.TOPIC_COPIES: (publish_to_two_processes,),
    Sentence.READ_AHEAD_ON: (kill_with_buffer,),
    Sentence.READ_AHEAD_BY_QUEUE: (queue_decides_read_ahead,),
    Sentence.READ_AHEAD_OFF: (kill_with_buffer_of_eager_queue,),
    Sentence.READ_AHEAD_NEEDS_OPT_IN: (kill_with_buffer_of_eager_queue,),
    Sentence.READ_AHEAD_REFUSED: (kill_with_buffer_of_eager_queue,),
}

UNSAID: dict[str, dict[Sentence, Provocation]] = {
    "repeat": {Sentence.REPEAT_WITHOUT_UUID: repeat_without_uuid, Sentence.REPEAT_ELSEWHERE: repeat_after_restart},
    "history_down": {Sentence.OUTAGE_UNCHECKED: outage},
    "invalid_body": {Sentence.INVALID_KEY: invalid_body_without_key},
}
"""Further provocations of a situation, for a line that lacks their sentence. The line must still have the marks that they earn."""

ONLY_ON_REDIS = {Sentence.LOSS_HOLDS}
"""The sentences that `test_emptied_redis.py` proves, because the rig's histories keep no holds."""

ONLY_ON_REAL_BROKERS = {
    Sentence.KILLED_WITH_BUFFER: "the embedded broker counts no delivery of a buffered message",
    Sentence.STOP_RETURNED: "the embedded broker counts no delivery of a returned message",
    Sentence.ORDER_REPLICAS: "the embedded broker has no exclusive queue",
}
"""The sentences that only `test_real_brokers.py` can prove."""
