"""The day after, on each broker: a handler had a bug, its messages are looked at, the bug is mended, each is done once (TR-70)."""

from __future__ import annotations

import secrets
import signal
from typing import TYPE_CHECKING

import pytest

from tests.support.cli import json_lines

if TYPE_CHECKING:
    from tests.support.cli import CommandLine, Running

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test of a broker may have to fetch it

APP = """
from jmsclient import Worker

worker = Worker({url!r}, history="sqlite:history.db")


@worker.trigger("queue:///{name}")
def book(order: str) -> None:
    if {bug}:
        raise KeyError("no price")
    print("booked", order, flush=True)
"""


@pytest.fixture(params=["embedded", "artemis", "rabbitmq4", "broker_j", "classic", "rabbitmq"])
def url(request: pytest.FixtureRequest) -> str:
    """Of each broker."""
    if request.param == "embedded":
        return "embedded:?store=shop.db"
    return str(request.getfixturevalue(f"{request.param}_url"))


class Shop:
    """A queue of its own at one broker, and the command line."""

    def __init__(self, command: CommandLine, url: str) -> None:
        self._command = command
        self._url = url
        self.name = f"live.{secrets.token_hex(6)}"

    def ask(self, *arguments: str) -> str:
        done = self._command(*arguments, JMSCLIENT_URL=self._url)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def listed(self) -> list[dict[str, str]]:
        everybodys = json_lines(self.ask("dead-letters", "list", "--format", "json"))  # of all tests
        return [one for one in everybodys if one["from"] == f"queue:///{self.name}"]

    def work(self, *, bug: bool) -> Running:
        """A worker that has begun."""
        self._command.write("app.py", APP.format(url=self._url, name=self.name, bug=bug))
        worker = self._command.start("run", "app:worker")
        worker.wait_for("runs queue")
        return worker

    def fail(self, number: int) -> Running:
        """A worker whose handler has failed with so many orders, all of which are dead letters now."""
        worker = self.work(bug=True)
        for order in range(number):
            self.ask("send", self.name, f"order {order}")
        worker.wait_for("is dead-lettered", number)
        return worker


@pytest.fixture
def shop(jmsclient: CommandLine, url: str) -> Shop:
    return Shop(jmsclient, url)


def test_retried_dead_letters_run_once_after_the_fix(shop: Shop) -> None:
    ask, listed = shop.ask, shop.listed
    worker = shop.fail(4)
    worker.signal(signal.SIGTERM)
    assert worker.end() == 0, worker.text()
    letters = listed()
    assert [one["error"] for one in letters] == ["KeyError"] * 4
    assert "order 2" in ask("dead-letters", "show", letters[2]["id"])
    assert ask("dead-letters", "drop", letters[3]["id"], "--yes") == f"{letters[3]['id']} was deleted\n"

    worker = shop.work(bug=False)
    ask("dead-letters", "retry", *(one["id"] for one in letters[:3]))
    for number in range(3):
        worker.wait_for(f"booked order {number}")
    worker.signal(signal.SIGTERM)
    assert worker.end() == 0, worker.text()
    assert worker.text().count("booked") == 3
    assert listed() == []


@pytest.mark.parametrize("url", ["embedded", "artemis", "rabbitmq4"], indirect=True)
def test_dead_letters_of_a_killed_worker_run_once(shop: Shop) -> None:
    """The provider may bring the originals again, which are dead-lettered once more, and so be put back twice."""
    shop.fail(3).signal(signal.SIGKILL)
    before = shop.listed()
    shop.ask("dead-letters", "retry", *(one["id"] for one in before))
    worker = shop.work(bug=False)
    for order in range(3):
        worker.wait_for(f"booked order {order}")
    while letters := shop.listed():
        shop.ask("dead-letters", "retry", *(one["id"] for one in letters))
    worker.signal(signal.SIGTERM)
    assert worker.end() == 0, worker.text()
    assert worker.text().count("booked") == 3
