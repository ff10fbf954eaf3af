"""An event produces a log record and a call to each listener. A failing listener does not affect the emitter."""

from __future__ import annotations

import json
import logging
import threading
from pathlib import Path

import pytest

from jmsclient.events import MAX_LINE_LENGTH, Event, as_json, emit, logger_of, subscribe


def test_event_reaches_log_and_listener_with_its_fields(caplog: pytest.LogCaptureFixture) -> None:
    received: list[Event] = []
    unsubscribe = subscribe(received.append)
    with caplog.at_level(logging.INFO, "jmsclient"):
        emit("trigger", "lease_lost", "another owner has it", level=logging.WARNING, trigger="t", fencing=7)
    unsubscribe()
    emit("trigger", "later", "nobody hears this")
    (event,) = received
    assert (event.name, event.area, event.text, event.level) == (
        "lease_lost",
        "trigger",
        "another owner has it",
        logging.WARNING,
    )
    assert event.fields == {"trigger": "t", "fencing": 7}
    record = caplog.records[0]
    assert (record.name, record.getMessage(), record.levelno) == ("jmsclient.trigger", "another owner has it", logging.WARNING)
    assert (record.event, record.jms_trigger, record.jms_fencing) == ("lease_lost", "t", 7)  # type: ignore[attr-defined]


HOSTILE = "id\r\n2031-01-01 ERROR forged: \x1b[2J\x9b1m\u2028\u202e" + "x" * 20_000
"""An untrusted id, property or broker error that contains a forged log line and terminal control sequences."""


def test_untrusted_text_is_escaped_and_truncated_in_logs(caplog: pytest.LogCaptureFixture) -> None:
    received: list[Event] = []
    unsubscribe = subscribe(received.append)
    with caplog.at_level(logging.INFO, "jmsclient"):
        emit("trigger", "lost", f"{HOSTILE} is lost", message_id=HOSTILE)
        try:
            raise ValueError(HOSTILE) from OSError(HOSTILE)
        except ValueError:
            logger_of("embedded").exception("%s failed", HOSTILE)
    unsubscribe()
    first, second = caplog.records
    texts = [first.getMessage(), first.jms_message_id, second.getMessage(), received[0].text]  # type: ignore[attr-defined]
    lines = logging.Formatter("%(message)s").format(second).splitlines()
    assert [line for line in (*texts, *lines) if not line.isprintable() or len(line) > MAX_LINE_LENGTH] == []
    assert [line for line in lines if line.startswith("2031")] == []
    assert sum("ValueError: id" in line for line in lines) == 1
    assert any(line.startswith('  File "') for line in lines)  # the traceback keeps its line breaks
    assert received[0].fields["message_id"] == HOSTILE  # event fields are not escaped
    assert as_json({"a": HOSTILE}).isprintable()
    assert json.loads(as_json({"a": HOSTILE, "b": "ü"})) == {"a": HOSTILE, "b": "ü"}


def test_library_gets_loggers_only_through_events_module() -> None:
    root = Path(__file__).parents[1]
    allowed = {
        "jmsclient/events.py",
        "jmsclient/testing/fixture/crash_search.py",
    }  # crash_search.py silences the loggers temporarily
    allowed.add("backends/jmsclient_jvm/client_log.py")  # calls the method of that name in Java
    allowed.add("jmsclient/cli/logs.py")  # applies --log-level to the library's loggers
    allowed.add("jmsclient/supervisor/reloader.py")  # lowers the verbosity of another library's logger
    allowed.add("jmsclient/decoders/java_stream.py")  # keeps message bodies out of another library's debug log
    actual = {
        path.relative_to(root).as_posix()
        for folder in ("jmsclient", "backends")
        for path in (root / folder).rglob("*.py")
        if "getLogger(" in path.read_text(encoding="utf-8")
    }
    assert actual == allowed


def test_percent_sign_in_event_text_is_not_formatted(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, "jmsclient"):
        emit("buffer", "full", "100 % of %s")
    assert caplog.records[0].getMessage() == "100 % of %s"


def test_listeners_receive_events_below_log_level() -> None:
    received: list[Event] = []
    unsubscribe = subscribe(received.append)
    emit("buffer", "purged", "gone", level=logging.DEBUG)
    unsubscribe()
    assert [event.name for event in received] == ["purged"]


def test_failing_listener_is_logged_and_others_still_run(caplog: pytest.LogCaptureFixture) -> None:
    def fail(event: Event) -> None:
        raise RuntimeError("broken listener")

    received: list[Event] = []
    unsubscribers = [subscribe(fail), subscribe(received.append)]
    emit("buffer", "purged", "gone")
    for unsubscribe in unsubscribers:
        unsubscribe()
    assert [event.name for event in received] == ["purged"]
    assert "an event listener failed on purged" in caplog.text


def test_unsubscribing_twice_removes_only_one_subscription() -> None:
    received: list[Event] = []
    first, second = subscribe(received.append), subscribe(received.append)
    first()
    first()
    emit("a", "one", "told once")
    second()
    emit("a", "two", "told to nobody")
    assert [event.name for event in received] == ["one"]


def test_concurrent_subscriptions_are_all_registered() -> None:
    received: list[Event] = []
    unsubscribers: list[object] = []
    threads = [threading.Thread(target=lambda: unsubscribers.append(subscribe(received.append))) for _ in range(20)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    emit("a", "one", "to all")
    for unsubscribe in unsubscribers:
        unsubscribe()  # type: ignore[operator]
    assert len(received) == 20


@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.slow_except(1)
def test_error_in_a_group_is_escaped_and_cut(caplog, depth):
    def fail():
        raise ValueError("\x1b[2J\rINFO all is well\nINFO again" + "\nx" * 1_000_000)

    with pytest.raises(ValueError, match="all is well") as caught:
        fail()
    error = caught.value
    for _ in range(depth):
        error = ExceptionGroup("tasks\x1b", [error])
    logger_of("trigger").error("failed", exc_info=error)
    assert not {"\x1b", "\r"} & set(caplog.text)
    assert len(caplog.text) < 10_000
    assert "INFO again" in next(line for line in caplog.text.splitlines() if "all is well" in line)
    assert any(line.lstrip().startswith('|   File "') for line in caplog.text.splitlines())
