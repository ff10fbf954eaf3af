"""A trigger on a wildcard or a list runs each queue's copy of a message once, on Artemis and ActiveMQ Classic, by every route."""

import json
import secrets
from urllib.parse import quote

import pytest

from jmsclient import connect
from tests.support import versions
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, fetch
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.rule("TR-32")]

PROGRAM = """
import threading
from jmsclient import Delivery, Worker, connect
worker, calls = Worker({url!r}, history="sqlite:history.db"), []

@worker.trigger({source!r}, error_destination="failed-{name}")
def route(order: str, delivery: Delivery):
    queue = delivery.message.destination.name.rpartition(".")[2]
    calls.append(order)
    if order == "fails twice" and calls.count(order) <= 2:
        raise ValueError(order)
    delivery.send("out-{name}", f"{{order}} in {{queue}}")

with worker, connect({sender!r}) as connection:
    for order in ("order", "order", "fails twice"):
        connection.send({target!r}, order, properties=dict(uuid=order))
    threading.Event().wait()
"""


def check_copies(jmsclient, broker, *retry_options, **names):
    """Send an order, its resend, and a message whose two copies fail and are requeued."""
    name = names["name"]
    worker = jmsclient.run_script("route", PROGRAM.format(**names))
    with connect(broker.url) as connection:
        session = connection.create_session()
        results = session.create_consumer(f"out-{name}")
        assert sorted(results.receive(2 * TIMEOUT).text for _ in range(2)) == ["order in audit", "order in orders"], worker.text()
        wait_until(lambda: len(list(session.create_browser(f"failed-{name}"))) == 2, message=worker.text)
        result = jmsclient("dead-letters", "retry", "--all", "--queue", f"failed-{name}", "--url", names["url"], *retry_options)
        assert result.returncode == 0, result.stderr
        assert sorted(results.receive(TIMEOUT).text for _ in range(2)) == ["fails twice in audit", "fails twice in orders"]
        assert results.receive(0.5) is None


@pytest.mark.parametrize(
    ("sender", "receiver", "source"),
    [
        ("url", "url", "{0}.>"),
        ("url", "url", "{0}.orders,{0}.audit"),
        ("java_url", "url", "{0}.>"),
        ("java_url", "java_url", "{0}.>"),
        ("java_url", "java_url", "{0}.orders,{0}.audit"),
    ],
)
def test_classic_sends_to_a_list(jmsclient, shipped_classic, sender, receiver, source):
    name = f"n{secrets.token_hex(4)}"
    urls = {"sender": getattr(shipped_classic, sender), "url": getattr(shipped_classic, receiver)}
    check_copies(jmsclient, shipped_classic, name=name, source=source.format(name), target=f"{name}.orders,{name}.audit", **urls)


@pytest.mark.parametrize(("sender", "receiver"), [("amqp", "amqp"), ("java", "amqp"), ("amqp", "java"), ("java", "java")])
def test_artemis_diverts_a_copy(jmsclient, artemis, sender, receiver):
    name = f"n{secrets.token_hex(4)}"
    urls = {
        "amqp": artemis.url,
        "java": f"{artemis.url.replace('amqp', 'artemis', 1)}?classpath={quote(str(fetch(ARTEMIS_CLIENT)))}",
    }
    with connect(artemis.url) as connection:
        connection.create_session().create_consumer(f"{name}.#").close()
        for queue in ("orders", "audit"):
            connection.administration.create_queue(f"{name}.{queue}")
        divert = {"name": name, "address": f"{name}.orders", "forwarding-address": f"{name}.audit", "exclusive": False}
        connection.administration._control.call("broker", "createDivert", json.dumps(divert))
    options = () if versions.OLDEST else ("--to", f"{name}.audit::{name}.#")
    check_copies(
        jmsclient,
        artemis,
        *options,
        name=name,
        source=f"{name}.#",
        target=f"{name}.orders",
        sender=urls[sender],
        url=urls[receiver],
    )
