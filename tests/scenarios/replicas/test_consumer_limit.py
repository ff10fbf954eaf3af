"""Over AMQP, a replica starts although its Artemis queue admits no further consumer, and takes over later."""

import json
import secrets
from contextlib import ExitStack

import pytest

from jmsclient import IllegalStateError, Worker, connect
from jmsclient.worker.health import Health
from tests.support.brokers.artemis import VISITOR
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.rule("TR-71")]


@pytest.fixture
def connection(artemis):
    with connect(artemis.url) as connection:
        yield connection


@pytest.fixture
def queue(connection):
    name = f"limited{secrets.token_hex(4)}"
    definition = {"name": name, "routing-type": "ANYCAST", "auto-create-address": True, "max-consumers": 1}
    connection.administration._control.call("broker", "createQueue", json.dumps(definition))
    return name


def replica(url, queue, folder, runs, name, **settings):
    worker = Worker(url, history=f"sqlite:{folder / 'history.db'}")

    @worker.trigger(queue, **settings)
    def book(order: str):
        runs.append((name, order))

    return worker


@pytest.mark.parametrize(
    ("user", "settings"),
    [(None, {"ordered": True}), (VISITOR, {"ordered": True}), (None, {}), (None, {"transacted": True, "concurrency": 3})],
)
def test_standby_starts_and_takes_over(artemis, connection, queue, tmp_path, user, settings):
    url, runs = artemis.url.replace(artemis.user, user or artemis.user, 1), []
    with ExitStack() as stack:
        first, second = (stack.enter_context(replica(url, queue, tmp_path, runs, name, **settings)) for name in ("first", "second"))
        connection.send(queue, "tea")
        wait_until(lambda: runs)
        assert Health(second).readiness() == "ready"
        first.stop()
        connection.send(queue, "jam")
        wait_until(lambda: len(runs) == 2)
    assert runs == [("first", "tea"), ("second", "jam")]


def test_wait_for_another_programs_consumer_uses_up_no_attempts(artemis, connection, queue, tmp_path, monkeypatch):
    refusals, runs = [], []
    monkeypatch.setattr("jmsclient.transport.openings.ConsumerLimitError.__init__", lambda *_: refusals.append(1))
    consumer = connection.create_session().create_consumer(queue)
    with replica(f"{artemis.url}?max_reconnect_attempts=1", queue, tmp_path, runs, "first", ordered=True):
        wait_until(lambda: len(refusals) >= 4)
        consumer.close()
        connection.send(queue, "tea")
        wait_until(lambda: runs)


def test_plain_consumer_is_still_refused(connection, queue):
    session = connection.create_session()
    with session.create_consumer(queue), pytest.raises(IllegalStateError, match="AMQ229200"):
        session.create_consumer(queue)
