"""An operator can resolve an In Doubt message from its log line alone."""

import re
import shlex
import signal

import pytest

from jmsclient.history import open_history
from jmsclient.trigger.policies.in_doubt_text import instructions

APP = """
import os
from jmsclient import TriggerOptions, Worker

worker = Worker("embedded:?store=shop.db", history="sqlite:my history.db", name="shop")


@worker.trigger("orders", options=TriggerOptions(body_check=True))
def book(body: str) -> None:
    if body == "crash" and not os.path.exists("crashed"):
        os.mkdir("crashed")
        os._exit(1)
    print(f"booked {body}", flush=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reason", "key", "bodies"), [("abandoned", "order-50", ["crash"]), ("id_reused", "-it's 50", ["first", "second"])]
)
def test_logged_command_resolves_the_message(jmsclient, reason, key, bodies):
    jmsclient.write("app.py", APP)
    for body in bodies:
        sent = jmsclient("send", "orders", body, "--url", "embedded:?store=shop.db", "--property", f"uuid={key}")
        assert sent.returncode == 0, sent.stderr
    if reason == "abandoned":
        assert jmsclient.start("run", "app:worker").wait_for_exit() == 1
    worker = jmsclient.start("run", "app:worker")
    worker.wait_for(f"is In Doubt ({reason})")
    command, old, new = re.search(r"`jmsclient (.*?)`, then replace `(.*?)` with `(.*?)`", worker.text()).groups()
    # The worker logs the line before it parks the message. Stopping the worker ensures that parking has finished.
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0
    shown = jmsclient(*shlex.split(command)).stdout
    assert bodies[-1] in shown
    assert ("--duplicate does not send them" in shown) == (reason == "abandoned")
    assert jmsclient(*shlex.split(command.replace(old, new, 1))).returncode == 0
    jmsclient.start("run", "app:worker").wait_for(f"booked {bodies[-1]}")


@pytest.mark.parametrize(
    ("parked_id", "reason", "expected"),
    [
        (None, "redelivered", "in-doubt list --trigger orders"),
        ("a\nb $HOME", "abandoned", r"in-doubt show 'a\nb $HOME' --trigger orders"),
        ("7", "abandoned", "outgoing messages may be unsent"),
        ("7", "history_lost", "run `jmsclient history trust "),
        ("7", "send_in_doubt", "`decide --send-again`"),
    ],
)
def test_logged_command_fits_the_message_and_omits_credentials(monkeypatch, parked_id, reason, expected):
    with open_history("redis://ada:secret@history.invalid:6379/2") as history:  # never connects
        monkeypatch.setattr(history, "lost_at", lambda trigger: 1)
        text = instructions(history, "orders", parked_id, reason)
    assert expected in text
    assert "--history 'redis://***@history.invalid:6379/2'`" in text
    assert "secret" not in text


@pytest.mark.parametrize("url", ["redis://ada:secret@history.invalid:6379/2", "redis://history.invalid/2?confirm=fsync"])
def test_logged_command_leaves_credentials_and_options_to_the_environment_that_has_them(monkeypatch, url):
    monkeypatch.setenv("JMSCLIENT_HISTORY", url)
    with open_history(url) as history:
        text = instructions(history, "queue:///orders", "7", "abandoned")
    assert "`jmsclient in-doubt show 7 --trigger orders --namespace default` in the worker's environment" in text
