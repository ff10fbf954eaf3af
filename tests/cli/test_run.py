"""Tests `jmsclient run`: the README's worker, signal handling, and command-line overrides."""

from __future__ import annotations

import json
import re
import signal
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from jmsclient import connect
from tests.support.docs import block_of
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

ROOT = Path(__file__).resolve().parents[2]
STORE = "embedded:?store=shop.db"
SLOW_APP = """
import time
from jmsclient import Worker

worker = Worker("embedded:?store=shop.db", history="sqlite:history.db", grace=20.0)


def say(text: str) -> None:
    print(text + "\\n", end="", flush=True)  # in one piece: handlers speak at once


@worker.trigger("orders", concurrency={concurrency}, prefetch=10)
def book(body: str) -> None:
    say("begun " + body)
    time.sleep({seconds})
    say("ended " + body)
"""


def readme_worker() -> str:
    (text,) = re.findall(r"^```python file=app\.py\n(.*?)^```", (ROOT / "README.md").read_text(encoding="utf-8"), re.M | re.S)
    return text


def send(jmsclient: CommandLine, body: str, *options: str) -> None:
    result = jmsclient("send", "orders", body, "--url", STORE, *options)
    assert result.returncode == 0, result.stderr


@pytest.mark.slow
def test_readme_worker_books_each_order_once_and_shows_a_price(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", readme_worker())
    jmsclient.write("jmsclient.toml", block_of("README.md", "jmsclient.toml"))
    for number in (17, 18, 17):
        send(jmsclient, json.dumps({"id": number}))
    # An unbuffered `print` writes its newline separately, so a log line could come before it.
    running = jmsclient.start("run", "app:worker", "--url", STORE, PYTHONUNBUFFERED="")
    running.wait_for("was processed before")
    running.wait_for("booking order", times=2)
    result = jmsclient("send", "prices", "450", "--non-persistent", "--url", STORE)
    assert result.returncode == 0, result.stderr
    running.wait_for("price 450")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0, running.text()
    output = running.text()
    assert sorted(re.findall(r"booking order (\d+)", output)) == ["17", "18"]
    assert "jmsclient: " not in output
    assert " 0 " not in output
    assert "Traceback" not in output


def test_readme_worker_has_at_most_twelve_lines() -> None:
    assert len([line for line in readme_worker().splitlines() if line.strip()]) <= 12


@pytest.mark.slow
def test_first_signal_finishes_the_handler_and_releases_buffered_messages(jmsclient: CommandLine) -> None:
    """Buffered messages are redelivered with an unchanged delivery count (RA-14)."""
    jmsclient.write("app.py", SLOW_APP.format(seconds=0.5, concurrency=1))
    send(jmsclient, "tea", "--count", "5")
    running = jmsclient.start("run", "app:worker")
    running.wait_for("begun tea")
    running.signal(signal.SIGINT)
    assert running.wait_for_exit() == 0, running.text()
    output = running.text()
    assert output.count("begun") == output.count("ended")
    counts = {outcome: int(number) for number, outcome in re.findall(r"(\d+) (finished|returned)", output.splitlines()[-1])}
    assert all(counts.values())
    finished, released = counts.get("finished", 0), counts.get("returned", 0)
    assert released == 5 - output.count("ended")
    assert finished <= output.count("ended")
    second_run = jmsclient.start("run", "app:worker")
    second_run.wait_for("ended tea", times=released)
    second_run.signal(signal.SIGTERM)
    assert second_run.wait_for_exit() == 0, second_run.text()
    assert second_run.text().count("begun") == released


@pytest.mark.slow
def test_second_signal_aborts_the_drain_with_exit_code_130(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", SLOW_APP.format(seconds=60, concurrency=1))
    send(jmsclient, "tea")
    running = jmsclient.start("run", "app:worker")
    running.wait_for("begun tea")
    running.signal(signal.SIGTERM)
    running.signal(signal.SIGINT)
    assert running.wait_for_exit(15) == 130, running.text()
    assert "ended tea" not in running.text()
    assert "1 unfinished" in running.text()


@pytest.mark.slow
@pytest.mark.parametrize("when", ["at once", "inside a long call"])
def test_child_forked_by_a_handler_dies_on_sigterm(jmsclient: CommandLine, when: str) -> None:
    """A Python signal handler would not work in the child.

    It runs only between bytecodes, and a new child clears pending signals.
    """
    jmsclient.write(
        "app.py",
        """
import hashlib
import multiprocessing
import warnings
import os
import time
from jmsclient import Worker

worker = Worker("embedded:?store=shop.db", history="sqlite:history.db", grace=20.0)
begun, say = os.pipe()


def wait() -> None:
    os.write(say, b".")
    hashlib.pbkdf2_hmac("sha512", b"", b"", 2**31 - 1)


@worker.trigger("orders")
def book(body: str) -> None:
    warnings.filterwarnings("ignore", "This process", DeprecationWarning)  # about a fork beside threads
    child = multiprocessing.get_context("fork").Process(target=wait, daemon=True)
    child.start()
    if body != "at once":
        os.read(begun, 1)
        time.sleep(0.05)
    child.terminate()
    child.join(20)
    print("ended with", child.exitcode, flush=True)
    child.kill()
""",
    )
    send(jmsclient, when)
    running = jmsclient.start("run", "app:worker")
    running.wait_for("ended with")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0, running.text()
    assert f"ended with {-signal.SIGTERM}" in running.text()


READ_AHEAD_APP = """
import time
from jmsclient import Worker

worker = Worker("embedded:?store=shop.db")


@worker.trigger("queue:///orders?readAheadAllowed=YES")
def book(body: str) -> None:
    print("begun", body, flush=True)
    time.sleep(600)
"""


@pytest.mark.slow
def test_first_signal_reports_read_ahead_messages_and_second_discards_them(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", READ_AHEAD_APP)
    jmsclient.write("jmsclient.toml", "[destinations.orders]\nread_ahead_messages = 1000")
    running = jmsclient.start("run", "app:worker")
    running.wait_for("runs orders")
    sent = jmsclient("send", "orders", "tea", "--count", "4", "--non-persistent", "--url", STORE)
    assert sent.returncode == 0, sent.stderr
    running.wait_for("begun tea")
    assert jmsclient("browse", "orders", "--url", STORE).stdout == ""  # the worker has taken all the messages
    running.signal(signal.SIGTERM)
    running.wait_for("first handles 3 read-ahead messages")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 130, running.text()
    for message_id in sent.stdout.split():
        assert message_id in running.text()


@pytest.mark.slow
def test_concurrency_option_overrides_the_module(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", SLOW_APP.format(seconds=1.0, concurrency=1))
    send(jmsclient, "tea", "--count", "3")
    running = jmsclient.start("run", "app:worker", "--concurrency", "3")
    running.wait_for("ended tea")
    assert running.text().index("ended tea") > [match.start() for match in re.finditer("begun tea", running.text())][2]
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0


def test_url_and_app_dir_options_are_applied(jmsclient: CommandLine) -> None:
    (jmsclient.folder / "code").mkdir()
    (jmsclient.folder / "code" / "app.py").write_text(SLOW_APP.format(seconds=0, concurrency=1), encoding="utf-8")
    result = jmsclient("send", "orders", "tea", "--url", "embedded:?store=other.db")
    assert result.returncode == 0, result.stderr
    running = jmsclient.start("run", "app:worker", "--app-dir", "code", "--url", "embedded:?store=other.db")
    running.wait_for("ended tea")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0
    assert not (jmsclient.folder / "shop.db").exists()


def test_message_id_cannot_forge_log_lines(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", SLOW_APP.format(seconds=0, concurrency=1))
    send(jmsclient, "tea", "--property", "uuid=17\n2026-01-01 ERROR forged: \x1b[31mred")
    send(jmsclient, "tea", "--property", "uuid=17\n2026-01-01 ERROR forged: \x1b[31mred")
    running = jmsclient.start("run", "app:worker")
    running.wait_for("was processed before")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0, running.text()
    assert "message 17\\n2026-01-01 ERROR forged: \\x1b[31mred was processed before" in running.text()
    assert not [line for line in running.text().splitlines() if line.startswith("2026-01-01")]


def test_log_format_json_writes_structured_lines(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", SLOW_APP.format(seconds=0, concurrency=1))
    running = jmsclient.start("run", "app:worker", "--log-format", "json")
    running.wait_for('"started"')
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0
    lines = [json.loads(line) for line in running.text().splitlines()]
    assert "0 unfinished during shutdown" in lines[-1]["message"]
    started = next(line for line in lines if line.get("event") == "started")
    assert started["level"] == "info"
    assert started["logger"] == "jmsclient.worker"
    assert started["worker"] == "default"
    assert started["message"].endswith("runs orders")


DRAIN_APP = """
import threading
import time
from jmsclient import Delivery, Worker

worker = Worker("embedded:?store=shop.db", history="sqlite:history.db", grace={grace})


@worker.trigger("orders", concurrency=3, prefetch=10)
def book(body: str, delivery: Delivery) -> None:
    print(f"begun {{body}} count={{delivery.delivery_count}} redelivered={{delivery.message.redelivered}}", flush=True)
    if {hangs} and body == "0":
        threading.Event().wait()
    time.sleep(0 if {quick} else 2)
    with open("written.txt", "a") as file:
        file.write(body + "\\n")
"""


@pytest.mark.slow
def test_sigterm_finishes_running_handlers_and_requeues_the_rest(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", DRAIN_APP.format(grace=60.0, hangs=False, quick=False))
    with connect(f"embedded:?store={jmsclient.folder / 'shop.db'}") as connection:
        connection.create_session().create_producer("orders").send_many(map(str, range(20)))
    running = jmsclient.start("run", "app:worker")
    running.wait_for("begun", times=3)
    running.signal(signal.SIGTERM)
    signalled_at = time.monotonic()
    assert running.wait_for_exit() == 0, running.text()
    assert time.monotonic() - signalled_at < 20.0
    assert running.text().count("begun") == 3  # no handler starts after the signal
    written = (jmsclient.folder / "written.txt").read_text().split()
    assert len(written) == len(set(written)) == 3
    assert "3 finished, 7 returned to the broker" in running.text()  # only the prefetched messages had left the broker
    jmsclient.write("app.py", DRAIN_APP.format(grace=10.0, hangs=False, quick=True))
    second = jmsclient.start("run", "app:worker")
    second.wait_for("begun", times=17)
    second.wait_for("count=1 redelivered=False", times=17)
    second.signal(signal.SIGTERM)
    assert second.wait_for_exit() == 0, second.text()
    written = (jmsclient.folder / "written.txt").read_text().split()
    assert sorted(written, key=int) == [str(number) for number in range(20)]


@pytest.mark.slow
def test_hung_handlers_message_is_redelivered_after_the_grace_period(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", DRAIN_APP.format(grace=1.0, hangs=True, quick=True))
    send(jmsclient, "0")
    running = jmsclient.start("run", "app:worker")
    running.wait_for("begun 0 count=1")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit(60) == 1, running.text()
    assert "1 unfinished" in running.text()
    second_run = jmsclient("browse", "orders", "--url", STORE)
    assert second_run.returncode == 0, second_run.stderr
    jmsclient.write("app.py", DRAIN_APP.format(grace=1.0, hangs=False, quick=True).replace('history="sqlite:history.db", ', ""))
    (jmsclient.folder / "app.py").write_text(
        (jmsclient.folder / "app.py")
        .read_text()
        .replace("concurrency=3", "concurrency=3, resolver=lambda request: Status.NEW")
        .replace("import Delivery, Worker", "import Delivery, Status, Worker")
    )
    second = jmsclient.start("run", "app:worker")
    second.wait_for("begun 0 count=2 redelivered=True")
    second.signal(signal.SIGTERM)
    assert second.wait_for_exit() == 0, second.text()


ASYNC_APP = """
import asyncio
from pathlib import Path

from jmsclient import Delivery, Worker

worker = Worker("embedded:?store=shop.db", history="sqlite:history.db", grace=4.0)


@worker.trigger("orders", concurrency=2, prefetch=10, lease=1.0)
async def book(body: str, delivery: Delivery) -> None:
    print(f"begun {body}", flush=True)
    try:
        while body != "short" or not Path("it may end").exists():
            await asyncio.sleep(0.02)
        print(f"booked {body}", flush=True)
    except asyncio.CancelledError:
        print(f"cancelled {body}", flush=True)
        raise
    finally:
        await asyncio.sleep(0)  # a clean-up may wait
        print(f"cleaned up {body}", flush=True)
"""


@pytest.mark.slow
def test_sigterm_cancels_async_handlers_that_exceed_the_grace_period(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", ASYNC_APP)
    for body in ("short", "long", "never begun"):
        send(jmsclient, body)
    running = jmsclient.start("run", "app:worker")
    running.wait_for("begun", times=2)
    running.signal(signal.SIGTERM)
    signalled_at = time.monotonic()
    time.sleep(0.5)  # let the worker process the signal
    jmsclient.write("it may end", "")
    assert running.wait_for_exit(60) == 1, running.text()
    assert 1.5 < time.monotonic() - signalled_at < 20.0
    text = running.text()
    for expected in ("booked short", "cleaned up short", "cancelled long", "cleaned up long"):
        assert expected in text
    assert "cancelled short" not in text
    assert "begun never begun" not in text
    assert "while orders stopped: 1 finished, 1 returned to the broker, 1 unfinished" in text

    second = jmsclient.start("run", "app:worker")  # The cancelled handler may have had its effect, so its message becomes In Doubt.
    second.wait_for("begun never begun")
    list_in_doubt = partial(jmsclient, "in-doubt", "list", "--history", "sqlite:history.db", "--format", "json")
    assert wait_until(lambda: list_in_doubt().stdout.count("abandoned"), message=list_in_doubt) == 1
    second.signal(signal.SIGTERM)
    second.signal(signal.SIGTERM)
    second.wait_for_exit(60)
    assert "begun long" not in second.text()


HANGING_APP = """
import time
from jmsclient import Worker

worker = Worker("embedded:?store=shop.db", history="sqlite:history.db")


@worker.trigger("orders")
def book(body: str) -> None:
    print(f"begun {body}", flush=True)
    while body == "long":
        time.sleep(1)
"""


@pytest.mark.rule("TR-69")
@pytest.mark.slow
def test_restart_after_a_kill_does_not_wait_for_the_lease(jmsclient: CommandLine) -> None:
    """With the default settings, waiting for the killed worker's lease would block the trigger."""
    jmsclient.write("app.py", HANGING_APP)
    for body in ("long", "short"):
        send(jmsclient, body)
    running = jmsclient.start("run", "app:worker")
    running.wait_for("begun long")
    running.signal(signal.SIGKILL)
    running.wait_for_exit()
    killed_at = time.monotonic()
    second_run = jmsclient.start("run", "app:worker")
    second_run.wait_for("begun short")
    assert time.monotonic() - killed_at < 25.0  # the lease lasts 30 s
    assert "is In Doubt (abandoned)" in second_run.text()
    assert "begun long" not in second_run.text()
    second_run.signal(signal.SIGTERM)
    assert second_run.wait_for_exit() == 0, second_run.text()


def test_import_error_names_the_line_in_the_application(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", "import os\nos.environ['NO_SUCH_DATABASE']\n")
    assert "app.py, line 2" in jmsclient("run", "app:worker").stderr


def test_run_warns_of_each_value_that_the_code_overrides(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", SLOW_APP.format(seconds=0, concurrency=1))
    variables = {"JMSCLIENT_URL": "amqp://ada:secret@broker.invalid", "JMSCLIENT_GRACE": "20", "JMSCLIENT_HISTORY": "memory:"}
    running = jmsclient.start("run", "app:worker", "--history", "sqlite:other.db", **variables)
    running.wait_for("runs")
    warnings = re.findall(r"\w+ is ignored.*", running.text())
    assert warnings == [f"JMSCLIENT_URL is ignored, because the module sets url to {STORE}"]


def test_run_accepts_the_history_setting_beside_a_history_that_has_no_url(jmsclient: CommandLine) -> None:
    """The other commands need the setting to find that history."""
    app = SLOW_APP.format(seconds=0, concurrency=1).replace('"sqlite:history.db"', 'SqlHistory(lambda: sqlite3.connect("app.db"))')
    jmsclient.write("app.py", f"import sqlite3\nfrom jmsclient.history import SqlHistory\n{app}")
    running = jmsclient.start("run", "app:worker", JMSCLIENT_HISTORY="sqlite:app.db")
    running.wait_for("runs")
    assert "is ignored" not in running.text()
