"""On Artemis, a message of a trigger with a wildcard is requeued for that trigger alone, if need be with the printed `--to`."""

import secrets
import shlex
import signal
from urllib.parse import quote

import pytest

from jmsclient import connect
from jmsclient.history import Claim, Park, open_history
from jmsclient.message.envelope import encode
from tests.support import versions
from tests.support.brokers.artemis import VISITOR
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, fetch
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]

APP = """
from jmsclient import Worker

worker = Worker({url!r}, history=None)


@worker.trigger({source!r}, error_destination={failed!r})
def book(order: str) -> None:
    raise KeyError("no price")
"""


def run_with_printed_target(jmsclient, *command):
    """Run a command. Artemis refuses it from 2.55 on, so repeat it with the `--to` of its error. Return that argument."""
    result, target = jmsclient(*command), None
    if not versions.OLDEST:
        assert result.returncode == 1, result.stdout
        target = shlex.split(result.stderr.partition("give --to ")[2])[0]
        result = jmsclient(*command, "--to", target)
    assert result.returncode == 0, result.stderr
    return target


@pytest.mark.parametrize(
    ("client", "wildcard"), [("manager", "#"), ("manager", "*"), ("visitor", "#"), ("visitor", "*"), ("java", "#")]
)
def test_dead_letter_returns_only_to_its_trigger(jmsclient, artemis, client, wildcard):
    name = f"orders{secrets.token_hex(6)}"
    url = artemis.url
    if client == "visitor":
        url = url.replace(f"//{artemis.user}:", f"//{VISITOR}:")
    elif client == "java":
        url = f"{url.replace('amqp', 'artemis', 1)}?classpath={quote(str(fetch(ARTEMIS_CLIENT)))}"
    jmsclient.write("app.py", APP.format(url=url, source=f"{name}.{wildcard}", failed=f"failed-{name}"))
    with connect(artemis.url) as shop:
        session = shop.create_session()
        own, *others = (session.create_consumer(f"{name}.{words}", prefetch=0) for words in (wildcard, "eu", "eu.#"))
        shop.send(f"{name}.eu", "order")
        assert [other.receive(TIMEOUT).text for other in others] == ["order", "order"]
        worker = jmsclient.start("run", "app:worker")
        worker.wait_for("no price")
        wait_until(lambda: list(session.create_browser(f"failed-{name}")), message=worker.text)
        worker.signal(signal.SIGTERM)
        worker.wait_for_exit()
        target = run_with_printed_target(jmsclient, "dead-letters", "retry", "--all", "--url", url, "--queue", f"failed-{name}")
        assert own.receive(TIMEOUT).text == "order"
        assert [consumer.receive_no_wait() for consumer in (own, *others)] == [None] * 3
        assert not list(session.create_browser(f"failed-{name}"))
    assert target in (None, f"{name}.{'eu' if client == 'manager' else 'NAME'}::{name}.{wildcard}")


def test_parked_message_returns_to_the_wildcard_queue(jmsclient, artemis, tmp_path):
    name, history_url = f"orders{secrets.token_hex(6)}", f"sqlite:{tmp_path / 'history.db'}"
    key = {"trigger": "orders", "id": "17", "source": "uuid", "token": "token"}
    with connect(artemis.url) as shop:
        consumer = shop.create_session().create_consumer(f"{name}.#")
        shop.send(f"{name}.eu", "order")
        with open_history(history_url) as history:
            history.exchange([Claim(**key), Park(**key, envelope=encode(consumer.receive(TIMEOUT).content), reason="abandoned")])
        options = ["--history", history_url, "--url", artemis.url, "--trigger", "orders", "--to", f"{name}.#"]
        run_with_printed_target(jmsclient, "in-doubt", "decide", "17", "--requeue", *options)
        assert consumer.receive(TIMEOUT).text == "order"
