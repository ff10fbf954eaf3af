"""On each broker, dead letters can be inspected and then retried after a bug fix, and each runs once (TR-70)."""

from __future__ import annotations

import secrets
import signal
from typing import TYPE_CHECKING

import pytest

from tests.support.cli import json_lines

if TYPE_CHECKING:
    from tests.support.cli import CommandLine, RunningCommand

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker

APP = """
from jmsclient import Worker

worker = Worker({url!r}, history="sqlite:history.db")


@worker.trigger("queue:///{name}")
def book(order: str) -> None:
    if {bug}:
        raise KeyError("no price")
    print("booked " + order, flush=True)
"""


@pytest.fixture(params=["embedded", "artemis", "rabbitmq4", "broker_j", "classic", "rabbitmq"])
def url(request: pytest.FixtureRequest) -> str:
    """Return the URL of each broker in turn."""
    if request.param == "embedded":
        return "embedded:?store=shop.db"
    return str(request.getfixturevalue(f"{request.param}_url"))


class OrderService:
    """Runs commands and workers against a private queue on one broker."""

    def __init__(self, command: CommandLine, url: str) -> None:
        self._command = command
        self._url = url
        self.name = f"live.{secrets.token_hex(6)}"

    def run(self, *arguments: str) -> str:
        result = self._command(*arguments, JMSCLIENT_URL=self._url)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def dead_letters(self) -> list[dict[str, str]]:
        all_letters = json_lines(self.run("dead-letters", "list", "--format", "json"))  # includes the dead letters of other tests
        return [letter for letter in all_letters if letter["from"] == f"queue:///{self.name}"]

    def start_worker(self, *, bug: bool) -> RunningCommand:
        """Start a worker and wait until it consumes."""
        self._command.write("app.py", APP.format(url=self._url, name=self.name, bug=bug))
        worker = self._command.start("run", "app:worker")
        worker.wait_for("' runs ")
        return worker

    def fail(self, number: int) -> RunningCommand:
        """Start a worker with a failing handler, and wait until it has dead-lettered `number` orders."""
        worker = self.start_worker(bug=True)
        for order in range(number):
            self.run("send", self.name, f"order {order}")
        worker.wait_for("is dead-lettered", number)
        return worker


@pytest.fixture
def shop(jmsclient: CommandLine, url: str) -> OrderService:
    return OrderService(jmsclient, url)


def test_retried_dead_letters_run_once_after_the_fix(shop: OrderService) -> None:
    run, dead_letters = shop.run, shop.dead_letters
    worker = shop.fail(4)
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0, worker.text()
    letters = dead_letters()
    assert [letter["error"] for letter in letters] == ["KeyError"] * 4
    assert "order 2" in run("dead-letters", "show", letters[2]["id"])
    assert run("dead-letters", "drop", letters[3]["id"], "--yes") == f"{letters[3]['id']} was deleted\n"

    worker = shop.start_worker(bug=False)
    run("dead-letters", "retry", *(letter["id"] for letter in letters[:3]))
    for number in range(3):
        worker.wait_for(f"booked order {number}")
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0, worker.text()
    assert worker.text().count("booked") == 3
    assert dead_letters() == []


@pytest.mark.parametrize("url", ["embedded", "artemis", "rabbitmq4"], indirect=True)
def test_dead_letters_of_a_killed_worker_run_once(shop: OrderService) -> None:
    """The broker may redeliver the originals, which are then dead-lettered again and therefore requeued twice."""
    shop.fail(3).signal(signal.SIGKILL)
    before = shop.dead_letters()
    shop.run("dead-letters", "retry", *(letter["id"] for letter in before))
    worker = shop.start_worker(bug=False)
    for order in range(3):
        worker.wait_for(f"booked order {order}")
    while letters := shop.dead_letters():
        shop.run("dead-letters", "retry", *(letter["id"] for letter in letters))
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0, worker.text()
    assert worker.text().count("booked") == 3
