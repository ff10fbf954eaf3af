"""Tests on real brokers that a message is settled only after its copy is on a queue or parked (TR-45)."""

import json
import secrets
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

from jmsclient import Queue, Topic, connect
from jmsclient.cli.dead_letters import retry
from jmsclient.operations.dead_letters import peek_messages
from tests.support import versions
from tests.support.amqp.dead_letters import count, failing_worker, receive_all
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


@pytest.fixture
def name():
    return "q." + secrets.token_hex(4)


def send(url, destination):
    with connect(url) as connection:
        connection.create_session().create_producer(destination).send("order")


@pytest.mark.parametrize(
    ("broker", "source", "sent_to", "requeued"),
    [
        ("artemis", "{0}::q{0}", "{0}::q{0}", True),
        ("artemis", "{0}.#", "{0}.a", versions.OLDEST),  # `tests/cli/test_requeue_to_wildcard.py` has the remedy
        ("broker_j", "amq.direct/{0}", "amq.direct/{0}", False),
        ("broker_j", "amq.fanout", "amq.fanout", False),
        ("classic", "{0}.>", "{0}.a", True),
        ("classic", "{0}.a,{0}.b", "{0}.b", True),
        ("classic", "Consumer.A.VirtualTopic.{0}", "topic://VirtualTopic.{0}", True),
        ("classic", "topic://{0}", "topic://{0}", False),
        ("rabbitmq", "/queue/{0}", "{0}", True),
        ("rabbitmq4", "/queues/{0}", "{0}", True),
    ],
)
def test_retry_requeues_once_or_keeps_the_dead_letter(request, name, broker, source, sent_to, requeued):
    url, source, errors = request.getfixturevalue(f"{broker}_url"), Queue(source.format(name)), f"{name}-errors"
    with failing_worker(url, source, error_destination=errors) as worker:
        send(url, Queue(sent_to.format(name)))
        wait_until(lambda: count(worker, "dead_lettered"))
    result = CliRunner().invoke(retry, ["--all", "--url", url, "--queue", errors], standalone_mode=False, catch_exceptions=False)
    assert result.return_value == (0 if requeued else 1)
    assert receive_all(url, source if requeued else errors) == ["order"]


@pytest.mark.parametrize(
    ("user", "settings", "target", "requeued"),
    [
        ("tester", {"routing-type": "MULTICAST"}, "{address}::{queue}", True),
        ("tester", {"routing-type": "MULTICAST"}, "{address}", False),
        ("tester", {}, "{queue}", True),
        ("tester", {}, "{address}", True),
        ("tester", {"filter-string": "x = 1"}, "{address}::{queue}", False),
        ("tester", {"filter-string": "x IS NULL"}, "{address}::{queue}", True),
        ("tester", {"purge-on-no-consumers": True}, "{address}", False),
        ("visitor", {"routing-type": "MULTICAST"}, "{address}::{queue}", False),
        ("visitor", {"routing-type": "MULTICAST"}, "{address}", False),
        ("visitor", {}, "{address}::{queue}", True),
        ("clerk", {}, "{address}", True),
    ],
)
def test_retry_on_artemis_succeeds_only_if_target_routes_to_a_queue(artemis_url, name, user, settings, target, requeued):
    address, queue = f"{name}-address", f"{name}-queue"
    with connect(artemis_url) as connection:
        definition = {"name": queue, "address": address, "routing-type": "ANYCAST", "auto-create-address": True, **settings}
        connection._core.transport.administration()._control.call("broker", "createQueue", json.dumps(definition))
    send(artemis_url, name)
    url, target = artemis_url.replace("tester", user), target.format(address=address, queue=queue)
    arguments = ["--all", "--url", url, "--queue", name, "--to", target]
    result = CliRunner().invoke(retry, arguments, input="n\n" if requeued and user == "tester" else "y\n", standalone_mode=False)
    assert result.return_value == (0 if requeued else 1)
    assert receive_all(artemis_url, f"{address}::{queue}" if requeued else name) == ["order"]


@pytest.mark.parametrize("agrees", [False, True])
def test_retry_to_a_missing_queue_asks_on_a_broker_that_lists_no_queues(rabbitmq42_url, name, agrees):
    send(rabbitmq42_url, name)
    arguments = ["--all", "--url", rabbitmq42_url, "--queue", name, "--to", f"{name}-new"]
    result = CliRunner().invoke(retry, arguments, input="y\n" if agrees else "n\n", standalone_mode=False)
    assert "Send them there anyway?" in result.output
    assert receive_all(rabbitmq42_url, f"{name}-new" if agrees else name) == ["order"]


def test_retry_to_topic_publishes_and_keeps_dead_letter(artemis_url, name):
    send(artemis_url, name)
    with connect(artemis_url) as connection:
        subscriber = connection.create_session().create_consumer(Topic(f"t{name}"))
        result = CliRunner().invoke(retry, ["--all", "--url", artemis_url, "--queue", name, "--to", f"topic:///t{name}"])
        assert "is not a queue" in result.output
        assert subscriber.receive(10).body == "order"
    assert receive_all(artemis_url, name) == ["order"]


@pytest.mark.parametrize(
    ("broker", "errors"),
    [("artemis", "absent.{0}"), ("broker_j", "amq.direct/{0}"), ("classic", "topic:///{0}"), ("rabbitmq4", "topic:///{0}")],
)
def test_error_destination_without_queue_falls_back_to_default(request, name, events, broker, errors):
    url, errors = request.getfixturevalue(f"{broker}_url"), errors.format(name)
    with connect(url) as connection:
        default = connection._core.transport.error_destination
        if broker == "artemis":
            connection.administration.create_topic(errors)
        with failing_worker(url, name, error_destination=errors) as worker:
            send(url, name)
            wait_until(lambda: count(worker, "dead_lettered"))
    assert any(event.name == "error_destination_refused" for event in events)
    CliRunner().invoke(retry, ["--url", url, "--queue", default.name, "--from", name], catch_exceptions=False)
    assert receive_all(url, name) == ["order"]


@pytest.fixture(scope="module", params=["rabbitmq", "rabbitmq4"])
def rabbit(request):
    broker = request.getfixturevalue(request.param)
    broker.evaluate(
        'catch rabbit_auth_backend_internal:add_user(<<"read-only">>,<<"s3cret">>,<<"test">>),'
        'rabbit_auth_backend_internal:set_permissions(<<"read-only">>,<<"/">>,<<".*">>,<<"">>,<<".*">>,<<"test">>).'
    )
    return broker


@pytest.mark.parametrize("durable", [True, False])
def test_worker_without_send_permission_parks_or_keeps_message(rabbit, name, events, tmp_path, durable):
    send(rabbit.url, name)
    url = f"amqp://read-only:s3cret@127.0.0.1:{urlsplit(rabbit.url).port}"
    with failing_worker(url, name, f"sqlite:{tmp_path}/history.db" if durable else None) as worker:
        wait_until(lambda: count(worker, "parked") if durable else sum(event.name == "dead_letter_failed" for event in events) > 1)
        assert (count(worker, "failed"), count(worker, "dead_lettered")) == (1, 0)
    if not durable:
        assert receive_all(rabbit.url, name) == ["order"]


def test_deleted_error_queue_loses_no_later_message(rabbit, name):
    errors = f"{name}-errors"
    with failing_worker(rabbit.url, name, error_destination=errors) as worker:
        send(rabbit.url, name)
        wait_until(lambda: count(worker, "dead_lettered") == 1)
        rabbit.evaluate(
            f'{{ok,Q}}=rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>,queue,<<"{errors}">>)),'
            'rabbit_amqqueue:delete(Q,false,false,<<"test">>).'
        )
        send(rabbit.url, name)
        wait_until(lambda: count(worker, "dead_lettered") == 2)
    assert receive_all(rabbit.url, errors) == ["order"]


def test_listing_never_moves_dead_letters_out_of_a_declared_error_queue(rabbitmq4_url, name):
    errors = f"{name}-errors"
    with failing_worker(rabbitmq4_url, name, error_destination=errors) as worker:
        send(rabbitmq4_url, name)
        wait_until(lambda: count(worker, "dead_lettered"))
    with connect(rabbitmq4_url) as connection:
        for _ in range(25):  # the default delivery limit is 20
            wait_until(lambda: list(peek_messages(connection, Queue(errors), 1)))
    assert receive_all(rabbitmq4_url, errors) == ["order"]
