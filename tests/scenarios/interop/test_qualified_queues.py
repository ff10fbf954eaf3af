"""A send to Artemis's `ADDRESS::QUEUE` is stored in that queue or refused, through every client and for every user."""

import json
import secrets
import subprocess
import sys
from contextlib import contextmanager
from functools import partial

import pytest

from jmsclient import AcknowledgeMode, InvalidDestinationError, Queue, Worker, connect
from jmsclient.message import MessageKind, PlainContent
from tests.support.brokers.artemis import VISITOR, Artemis
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, QPID_JMS_CLIENT, fetch, jvm_url
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(600), pytest.mark.rule("IF-26")]
QUEUE, SUBSCRIPTION, ON_FIRST_USE = {"routing-type": "ANYCAST"}, {"routing-type": "MULTICAST"}, {"auto-created": True}
CASES = {  # whether the message is stored, and the settings of the target and of the address's other queue
    "subscription": (False, SUBSCRIPTION, None),
    "subscription beside a queue": (False, SUBSCRIPTION, QUEUE),
    "automatic subscription beside a queue": (False, SUBSCRIPTION | ON_FIRST_USE, QUEUE),
    "queue of another address": (False, QUEUE | {"address": "elsewhere"}, QUEUE),
    "queue": (True, QUEUE, QUEUE),
    "queue beside a subscription": (True, QUEUE, SUBSCRIPTION),
    "automatic queue beside a subscription": (True, QUEUE | ON_FIRST_USE, SUBSCRIPTION),
    "missing queue": (True, None, None),
}
BARE_NEGATION = "NOT cancelled = TRUE"
SEND = """
import sys, jmsclient
with jmsclient.connect(sys.argv[1], request_timeout=120) as connection:
    for queue in sys.argv[2:]:
        try:
            connection.send(queue, "rate")
            print("stored")
        except jmsclient.InvalidDestinationError:
            print("refused")
"""


def qpid_jms_url(artemis):
    factory = {"factory": "org.apache.qpid.jms.JmsConnectionFactory", "set.remoteURI": f"amqp://127.0.0.1:{artemis.port}"}
    return jvm_url(artemis, {"classpath": fetch(QPID_JMS_CLIENT), **factory})


@pytest.fixture(scope="module", params=["amqp", "amqp-visitor", "core-visitor", "qpid_jms"])
def url(request, artemis):
    if request.param == "qpid_jms":
        return qpid_jms_url(artemis)
    url = artemis.url.replace(artemis.user, VISITOR, 1) if "visitor" in request.param else artemis.url
    return f"{url.replace('amqp:', 'artemis:', 1)}?classpath={fetch(ARTEMIS_CLIENT)}" if "core" in request.param else url


class Address:
    """A new address, with the queue `target` and a second one that has the address's name."""

    def __init__(self, connection, target, other):
        self._control = connection.administration._control
        self.name = f"a{secrets.token_hex(4)}"
        self.target = f"{self.name}-target"
        self.full_name = f"{self.name}::{self.target}"
        for name, settings in ((self.target, target), (self.name, other)):
            if settings:
                definition = {"name": name, "address": self.name, "auto-create-address": True, **settings}
                self._control.call("broker", "createQueue", json.dumps(definition))

    def depths(self):
        queues = self._control.list_all("listQueues")
        return {queue["name"]: int(queue["messageCount"]) for queue in queues if queue["name"].startswith(self.name)}


def python(*arguments):
    """Run Python in a new process, because a process can start Java only once."""
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)


def test_send_is_stored_or_refused_and_creates_no_other_queue(url, artemis):
    with connect(artemis.url) as connection:
        addresses = [Address(connection, target, other) for _, target, other in CASES.values()]
        done = python("-c", SEND, url, *(address.full_name for address in addresses))
        assert done.returncode == 0, done.stderr
        for (case, (is_stored, _, other)), address, outcome in zip(CASES.items(), addresses, done.stdout.split(), strict=True):
            depths = {address.target: int(is_stored)} | ({address.name: 0} if other else {})
            assert (outcome, address.depths()) == ("stored" if is_stored else "refused", depths), case


class QuicklyDeleting(Artemis):
    def prepare(self):
        super().prepare()
        self.edit_settings({"<address-settings>": "<address-queue-scan-period>100</address-queue-scan-period><address-settings>"})


@pytest.mark.slow
def test_check_through_qpid_jms_leaves_an_auto_delete_subscription(tmp_path_factory):
    settings = SUBSCRIPTION | {"auto-delete": True, "auto-delete-delay": 0, "auto-delete-message-count": -1}
    with contextmanager(started)(QuicklyDeleting, tmp_path_factory) as artemis, connect(artemis.url) as connection:
        *checked, used = (Address(connection, settings | more, None) for more in ({}, ON_FIRST_USE, {}))
        for address in checked:
            connection.send(f"topic:///{address.name}", "kept")
        done = python("-c", SEND, qpid_jms_url(artemis), *(address.full_name for address in checked * 2))
        assert done.stdout.split() == ["refused"] * 4, done.stderr
        connection.create_session().create_consumer(f"topic:///{used.full_name}").close()
        wait_until(lambda: not used.depths())
        assert [address.depths() for address in checked] == [{address.target: 1} for address in checked]


def test_without_the_check_of_addresses_a_routed_send_is_stored_and_a_subscription_is_refused(url, artemis):
    unchecked_url = f"{url}{'&' if '?' in url else '?'}check_addresses=no"
    with connect(artemis.url) as connection:
        control, name = connection.administration._control, f"a{secrets.token_hex(4)}"
        queues = {"wildcard": (f"{name}.#", QUEUE), "diverted": (f"{name}-new", QUEUE), "subscription": (f"{name}.#", SUBSCRIPTION)}
        for queue, (address, settings) in queues.items():
            definition = {"name": f"{name}-{queue}", "address": address, "auto-create-address": True, **settings}
            control.call("broker", "createQueue", json.dumps(definition))
        divert = {"name": name, "address": f"{name}-old", "forwarding-address": f"{name}-new", "exclusive": True}
        control.call("broker", "createDivert", json.dumps(divert))
        targets = f"{name}.eu::{name}-wildcard", f"{name}-old::{name}-diverted", f"{name}.eu::{name}-subscription"
        done = python("-c", SEND, unchecked_url, *targets)
        assert done.stdout.split() == ["stored", "stored", "refused"], done.stderr
        depths = {queue["name"]: int(queue["messageCount"]) for queue in control.list_all("listQueues")}
        assert [depths[f"{name}-{queue}"] for queue in queues] == [1, 1, 0]


def test_without_the_check_of_addresses_a_requeue_still_checks_the_filter(artemis):
    with connect(f"{artemis.url}?check_addresses=no") as connection:
        address = Address(connection, QUEUE | {"filter-string": "x = 1"}, None)
        with pytest.raises(InvalidDestinationError, match="has a filter"):
            connection._core.transport.check_queue(
                Queue(f"old::{address.target}"), [PlainContent(kind=MessageKind.MESSAGE, body=None)], None
            )


def let_worker_dead_letter(url, name, errors, send):
    worker = Worker(url, history=None)

    @worker.trigger(
        f"topic:///{name}", subscription=f"{name}.billing", adopt="shared", selector=BARE_NEGATION, error_destination=errors
    )
    def fail(body: str):
        raise KeyError(body)

    with worker:
        return send(lambda: None)


def let_broker_dead_letter(url, name, errors, send):
    with connect(url, client_id=name) as connection:
        definition = {"name": f"{name}.billing", "address": name, "auto-create-address": True, "filter-string": BARE_NEGATION}
        connection.administration._control.call("broker", "createQueue", json.dumps(definition | SUBSCRIPTION))
        session = connection.create_session(AcknowledgeMode.TRANSACTED)
        consumer = session.create_consumer(f"topic:///{name}::{name}.billing")
        return send(lambda: consumer.receive(0.1) and session.rollback())


@pytest.mark.parametrize("dead_letter", [let_worker_dead_letter, let_broker_dead_letter])
def test_dead_letter_returns_to_its_own_subscription_despite_a_bare_negation(artemis, dead_letter):
    name, by_worker = f"a{secrets.token_hex(4)}", dead_letter is let_worker_dead_letter
    errors = f"{name}-errors" if by_worker else "DLQ"

    def send(reject):
        connection.send(f"topic:///{name}", "order", properties={"cancelled": False, "run": name})
        browser = connection.create_session().create_browser(errors, selector=f"run = '{name}'")
        return wait_until(lambda: reject() or list(browser))

    with connect(artemis.url) as connection:
        [letter] = dead_letter(artemis.url, name, errors, send)
        list_queues = partial(connection.administration._control.list_all, "listQueues", "address", name)
        retry = ("-m", "jmsclient", "dead-letters", "retry", letter.message_id, "--url", artemis.url, "--queue", errors)
        other = Address(connection, SUBSCRIPTION | {"filter-string": BARE_NEGATION}, None)
        refused = python(*retry, "--assume-ours", "--to", other.full_name)
        assert (refused.returncode, "applies NOT only" in refused.stdout + refused.stderr) == (1, True)
        target = ("--to", f"{name}::{list_queues()[0]['name']}") if by_worker else ()
        done = python(*retry, "--assume-ours", *target)
        assert done.returncode == 0, done.stdout + done.stderr
        assert [queue["messageCount"] for queue in list_queues()] == ["1"]


@pytest.mark.parametrize("selector", ["x IS NULL", "x = 1"])
def test_dead_letter_reaches_the_subscription_or_stays(url, artemis, selector):
    with connect(artemis.url) as connection:
        address = Address(connection, SUBSCRIPTION | {"filter-string": selector}, QUEUE)
        errors = f"{address.name}-errors"
        assert python("-c", SEND, url, errors).stdout == "stored\n"
        done = python(
            "-m", "jmsclient", "dead-letters", "retry", "--all", "--url", url, "--queue", errors, "--to", address.full_name
        )
        can_read_selector = url.startswith("artemis:") or (url.startswith("amqp:") and VISITOR not in url)
        moved = int(can_read_selector and selector == "x IS NULL")
        assert done.returncode == 1 - moved, done.stdout + done.stderr
        assert address.depths() == {address.target: moved, address.name: 0, errors: 1 - moved}
