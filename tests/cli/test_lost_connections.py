"""A command whose connection is lost at any of its requests finishes its work, or exits with 1 and leaves it to a second run."""

import itertools
import secrets
import signal
import socket
from contextlib import suppress

import pytest

from jmsclient import connect
from jmsclient.cli.main import main
from jmsclient.message.dead_letter import ORIGINAL_DESTINATION
from tests.support.brokers.proxy import Proxy
from tests.support.random_cases import SHARE
from tests.support.waiting import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]
ORDERS = ["tea", "milk", "rum"]
BROKERS = ["artemis", "classic", "rabbitmq4"]
RETRY = "dead-letters retry --all --queue {errors}"
MOVE = "destinations move {errors} {orders}"


class CuttingProxy(Proxy):
    """Ends the connection at the client's request number `step`. If that request `arrives`, only its answer is lost."""

    def __init__(self, url, step, arrives):
        super().__init__(url)
        self.has_cut = False
        self._step, self._arrives, self._requests = step, arrives, itertools.count()

    def _forward(self, source, target, direction):
        if direction == "from the broker":
            return super()._forward(source, target, direction)
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 20):
                if next(self._requests) == self._step:
                    self.has_cut = True
                    self.swallow("from the broker")
                    if self._arrives:
                        target.sendall(data)
                        self._stopped.wait(0.05)
                    self.heal()
                    break
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
        return source.close()


class Shop:
    """A queue of orders, and an error queue that has three dead letters from it."""

    def __init__(self, connection, capsys):
        self.orders = f"cut.{secrets.token_hex(6)}"
        self.errors = f"{self.orders}.failed"
        self._connection, self._capsys = connection, capsys
        self.take(self.orders)  # creates the queue
        for order in ORDERS:
            connection.send(self.errors, order, properties={ORIGINAL_DESTINATION: f"queue:///{self.orders}"})

    def run(self, command, url):
        exit_code = main([*command.format(orders=self.orders, errors=self.errors).split(), "--url", url])
        return exit_code, *self._capsys.readouterr()

    def take(self, queue):
        """Return the queue's messages up to a new last one, which shows that there are no more."""
        self._connection.send(queue, "end")
        with self._connection.create_session() as session, session.create_consumer(queue) as consumer:
            return sorted(iter(lambda: consumer.receive(TIMEOUT).text, "end"))


@pytest.fixture(params=BROKERS)
def url(request):
    return request.getfixturevalue(f"{request.param}_url")


@pytest.fixture
def connection(url, monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    with connect(url) as connection:
        yield connection


@pytest.fixture
def interrupted(url, connection, capsys):
    """Yield a new shop for each cut, with the exit code and the two outputs. Only a full run tries every cut."""

    def run(command):
        exit_codes = []
        for step in itertools.count(2):
            for arrives in (False, True) if SHARE == 1 else (step % 2,):
                shop = Shop(connection, capsys)
                with CuttingProxy(url, step, arrives) as proxy:
                    exit_code, output, error = shop.run(command, proxy.url)
                if not proxy.has_cut:
                    assert (exit_code, set(exit_codes) - {0}) == (0, {1})
                    return
                exit_codes.append(exit_code)
                yield shop, exit_code, output, error

    return run


@pytest.mark.parametrize(
    ("url", "command"),
    [*((broker, RETRY) for broker in BROKERS), ("rabbitmq4", MOVE)],
    indirect=["url"],
    ids=lambda text: text.split()[0],
)
def test_requeueing_reports_no_false_result(interrupted, url, command):
    for shop, exit_code, output, error in interrupted(command):
        assert not [text for text in ("remains a dead letter", "no such message", "not moved ") if text in output + error]
        if exit_code:
            assert shop.run(command, url)[0] == 0
        requeued = shop.take(shop.orders)
        assert (sorted(set(requeued)), shop.take(shop.errors)) == (sorted(ORDERS), [])
        assert len(requeued) == len(ORDERS) or (exit_code and "twice" in error and len(requeued) <= 2 * len(ORDERS))


def test_drop_reports_only_deleted_messages(interrupted):
    for shop, exit_code, output, error in interrupted("dead-letters drop --all --yes --queue {errors}"):
        remaining = shop.take(shop.errors)
        assert "no such message" not in error
        assert output.count("was deleted") <= len(ORDERS) - len(remaining)
        assert exit_code or not remaining


def test_list_is_complete_or_fails(interrupted):
    for shop, exit_code, output, _ in interrupted("dead-letters list --format json --queue {errors}"):
        assert exit_code or len(output.splitlines()) == len(ORDERS)
        assert shop.take(shop.errors) == sorted(ORDERS)


def test_receiving_all_empties_the_queue_or_fails(interrupted):
    for shop, exit_code, output, _ in interrupted("receive --all {errors}"):
        remaining = shop.take(shop.errors)
        assert {*remaining, *output.split()} == set(ORDERS)
        assert exit_code or (output.split(), remaining) == (ORDERS, [])


def test_waiting_receive_succeeds_only_if_its_message_is_consumed(interrupted):
    survived = 0
    for shop, exit_code, output, _ in interrupted("receive --timeout 30 {errors}"):
        remaining = shop.take(shop.errors)
        assert exit_code or sorted([*remaining, *output.split()]) == sorted(ORDERS)
        survived += not exit_code
    assert survived > 2
