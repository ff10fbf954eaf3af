"""On Artemis with Redis, a crashed order neither runs again nor loses its invoice, although the history has no entry for it."""

import secrets
import signal
from urllib.parse import quote

import pytest

from jmsclient import AcknowledgeMode, Worker, connect
from jmsclient.history import open_history
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, fetch
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.rule("TR-30")]

PROGRAM = """
from jmsclient import Delivery, Status, Worker
worker = Worker({url!r}, name={name!r}, history={history!r})

@worker.trigger({name!r}, resolver=lambda request: Status.DUPLICATE)
def book(order: str, delivery: Delivery):
    print("booked", order, flush=True)

worker.run()
"""


@pytest.mark.parametrize("client", ["amqp", "java"])
@pytest.mark.parametrize("is_first_process", [True, False])
def test_each_process_parks_the_redelivery_of_a_replaced_consumer(jmsclient, artemis, redis_url, client, is_first_process):
    name, url = f"n{secrets.token_hex(4)}", artemis.url
    if client == "java":
        url = f"{url.replace('amqp', 'artemis', 1)}?classpath={quote(str(fetch(ARTEMIS_CLIENT)))}"
    with connect(artemis.url) as connection, open_history(redis_url, namespace=name) as history:
        history.trust()
        connection.send(name, "crashed")
        with connection.create_session(AcknowledgeMode.CLIENT) as session:
            assert session.create_consumer(name).receive(TIMEOUT)
        if not is_first_process:
            first = Worker(artemis.url, name=name, history=redis_url)
            first.trigger(name, enabled=False)(lambda: None)
            first.start()
            first.stop()
        worker = jmsclient.run_script("book", PROGRAM.format(url=url, name=name, history=redis_url))
        wait_until(history.in_doubt, message=worker.text)
        connection.send(name, "next")
        worker.wait_for("booked next")
        worker.signal(signal.SIGTERM)
        worker.wait_for_exit()
        assert ([parked.reason for parked in history.in_doubt()], "booked crashed" in worker.text()) == (["maybe_unsent"], False)
        assert history.triggers_with_entries([f"queue:///{name}", "other"]) == {f"queue:///{name}"}
