"""Every argument is converted or refused where it is given."""

import asyncio
from datetime import timedelta
from enum import Enum
from uuid import UUID

import pydantic
import pytest

from jmsclient import (
    ConfigurationError,
    ConsumerOptions,
    DefaultReadAhead,
    Delivery,
    JmsClientError,
    Message,
    Retry,
    TriggerOptions,
    Worker,
    WorkerOptions,
    aio,
    connect,
)
from jmsclient.cli.dead_letters import retry
from jmsclient.history import open_history
from jmsclient.settings import unknown_variables
from jmsclient.testing import ManualClock
from jmsclient.transport.credentials import explaining_password
from jmsclient.transport.registry import parse_failover_urls

MINUTE, NOW = timedelta(minutes=1), timedelta(0)


class Kind(Enum):
    ORDER = "order"


class Order(pydantic.BaseModel):
    id: int


@pytest.fixture
def connection(tmp_path):
    with connect(f"embedded:{tmp_path.name}?store={tmp_path.as_posix()}/shop.db", request_timeout=MINUTE) as connection:
        yield connection


@pytest.mark.parametrize("options", [Retry(1), ConsumerOptions(), TriggerOptions(), WorkerOptions()], ids=type)
def test_every_duration_of_an_option_takes_a_timedelta(options):
    fields = options.__dataclass_fields__
    assert [name for name, field in fields.items() if "float" in field.type] in ([], ["factor"])
    for name in (name for name, field in fields.items() if "Seconds" in field.type):
        arguments = {"times": 1} if isinstance(options, Retry) else {}
        assert getattr(type(options)(**arguments, **{name: MINUTE}), name) == 60


def test_sends_and_receives_take_timedeltas(connection):
    connection.administration.create_queue("orders", redelivery_delay=MINUTE)
    session = connection.create_session(redelivery_delay=MINUTE)
    producer = session.create_producer("orders", time_to_live=MINUTE, send_timeout=MINUTE)
    producer.send("tea", delivery_delay=NOW)
    message = session.create_consumer("orders").receive(MINUTE)
    assert message.expiration - message.timestamp == pytest.approx(60, abs=0.01)
    assert (session.redelivery_delay, producer.send_timeout) == (60, 60)
    connection.stop(MINUTE)
    connection.close(MINUTE)


def test_worker_takes_timedeltas(jms):
    worker, seen = Worker(history="memory:", grace=MINUTE), []

    @worker.trigger("orders", timeout=MINUTE, lease=MINUTE, history_ttl=timedelta(days=2), batch=2, batch_wait=NOW)
    def book(orders: list[str]):
        seen.extend(orders)

    jms.run(worker)
    jms.send("orders", "tea", delivery_delay=MINUTE)
    jms.clock.advance(MINUTE)
    jms.settled()
    assert seen == ["tea"]
    assert not worker.wait(NOW)
    worker.stop(MINUTE)


def test_manual_clock_takes_timedeltas():
    clock = ManualClock(monotonic=0, wall=0)
    clock.advance(MINUTE)
    clock.jump_wall(MINUTE)
    assert (clock.monotonic(), clock.wall()) == (60, 120)


def test_negative_timedelta_is_refused():
    with pytest.raises(ConfigurationError, match="first="):
        Retry(1, first=-MINUTE)


@pytest.mark.parametrize(("value", "text"), [(UUID(int=1), str(UUID(int=1))), (17, "17"), (0, "0"), (Kind.ORDER, "order")])
def test_header_values_become_text(connection, value, text):
    changed = Message("tea")
    changed.correlation_id = changed.type = value
    connection.send("orders", changed)
    connection.send("orders", "tea", correlation_id=value, type=value)
    connection.send("orders", Message("tea", correlation_id=value, type=value))
    consumer = connection.create_session().create_consumer("orders")
    assert [(message.correlation_id, message.type) for message in (consumer.receive(60) for _ in range(3))] == [(text, text)] * 3


def test_request_with_a_number_as_correlation_id_gets_its_reply(jms):
    def answer(message: Message):
        connection.send(message.reply_to, "yes", correlation_id=message.correlation_id)

    with connect(jms.url) as connection:
        connection.create_session().create_consumer("questions").listener = answer
        assert connection.request("questions", "tea?", correlation_id=17, timeout=MINUTE).body == "yes"


def test_text_for_persistent_is_parsed_or_refused(connection):
    connection.send("orders", "tea", persistent="false")
    assert not connection.create_session().create_consumer("orders").receive(60).persistent
    with pytest.raises(ConfigurationError, match="persistent="):
        connection.send("orders", "tea", persistent="never")


@pytest.mark.parametrize("body", ["tea", b"tea", {"id": 17}, Order(id=17), Message("tea")], ids=type)
def test_send_many_refuses_one_body(connection, body):
    async def send_many():
        async with await aio.connect("embedded:") as other:
            producer = await (await other.create_session()).create_producer("orders")
            await producer.send_many(body)

    with pytest.raises(ConfigurationError, match="send_many got one"):
        connection.create_session().create_producer("orders").send_many(body)
    with pytest.raises(ConfigurationError, match="send_many got one"):
        asyncio.run(send_many())


def test_join_refuses_one_name():
    with pytest.raises(ConfigurationError, match="a list of two or more"):
        Worker().join("orders", activation="id", kind="or")


@pytest.mark.parametrize("key", ["error_destination", "selector", "id_from", "rate_limit"])
def test_false_unsets_a_text_setting(key, tmp_path, monkeypatch):
    (tmp_path / "jmsclient.toml").write_text(f"[triggers.orders]\n{key} = false\n")
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(tmp_path / "jmsclient.toml"))
    worker = Worker()
    worker.trigger("orders")(lambda: None)
    assert worker._config.declared()["queue:///orders"][key] is None


@pytest.mark.parametrize("option", ["ssl_ca_certs", "ssl_certfile"])
def test_missing_tls_file_of_redis_is_named(option):
    with pytest.raises(ConfigurationError, match=f"{option}='absent.pem'"):
        open_history(f"rediss://127.0.0.1:1/0?{option}=absent.pem")


def test_misspelled_variable_gets_a_warning_and_service_links_do_not():
    links = ["SERVICE_HOST", "SERVICE_PORT", "API_SERVICE_PORT_HTTP", "PORT", "API_PORT", "PORT_80_TCP", "PORT_80_TCP_ADDR"]
    environment = {f"JMSCLIENT_{name}": "tcp://127.0.0.1:80" for name in (*links, "HISTROY", "URL")}
    assert unknown_variables(environment) == ["JMSCLIENT_HISTROY is not a setting; did you mean JMSCLIENT_HISTORY?"]


def test_refused_login_mentions_white_space_in_the_password():
    [endpoint] = parse_failover_urls("amqp://127.0.0.1", username="shop", password="secret ").endpoints
    with pytest.raises(ConfigurationError, match="ends with white space"), explaining_password(endpoint):
        raise ConfigurationError("check user name and password")


def test_retry_of_dead_letters_accepts_yes():
    with retry.make_context("retry", ["--all", "--yes"]) as context:
        assert context.params["everything"]


def test_text_for_other_flags_and_choices_is_parsed():
    assert WorkerOptions(default_read_ahead="yes").default_read_ahead is DefaultReadAhead.YES
    with connect("embedded:", start="false") as connection:
        assert "started" not in repr(connection)


@pytest.mark.parametrize(
    ("name", "call"),
    [
        ("kind", lambda _: Message({}, kind="map")),
        ("properties", lambda _: Message("tea", properties=[("a", 1)])),
        ("options", lambda _: connect("embedded:", options={"default_read_ahead": "yes"})),
        ("default_read_ahead", lambda _: WorkerOptions(default_read_ahead="often")),
        ("no_local", lambda session: session.create_consumer("topic:///prices", no_local="never")),
        ("send_timeout", lambda session: setattr(session.create_producer("orders"), "send_timeout", "3")),
    ],
)
def test_invalid_argument_is_named(connection, name, call):
    with pytest.raises(JmsClientError, match=f"{name}="):
        call(connection.create_session())


def test_send_of_a_delivery_may_be_awaited_or_returned(jms):
    worker = Worker(history="memory:")

    @worker.trigger("orders")
    async def book(order: str, delivery: Delivery):
        await delivery.send("invoices", order, time_to_live=MINUTE)

    @worker.trigger("invoices")
    def post(invoice: str, delivery: Delivery):
        return delivery.send("letters", invoice, delivery_delay=NOW)

    jms.run(worker)
    jms.send("orders", "tea")
    jms.settled()
    assert jms.receive("letters").body == "tea"


def test_reply_of_a_delivery_may_be_awaited():
    delivery = Delivery.of("tea?", reply_to="answers")

    async def answer():
        await delivery.reply("yes")

    asyncio.run(answer())
    assert [pending.message.body for pending in delivery.sent] == ["yes"]


@pytest.mark.parametrize(("name", "value"), [("url", 5), ("url", b"amqp://me:secret@host"), ("lifespan", 5)])
def test_worker_refuses_an_argument_of_the_wrong_type(name, value):
    with pytest.raises(ConfigurationError, match=f"{name}=<") as refusal:
        Worker(**{name: value})
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize("method", ["stop", "wait", "request_stop"])
def test_text_as_a_time_limit_is_refused_and_the_worker_runs_on(jms, method):
    worker = Worker(history="memory:")

    @worker.trigger("orders")
    def book(order: str, delivery: Delivery):
        delivery.send("invoices", order)

    jms.run(worker)
    with pytest.raises(ValueError, match="='5': expected seconds"):
        getattr(worker, method)("5")
    assert not worker.wait(-1)
    jms.send("orders", "tea")
    assert jms.receive("invoices").body == "tea"


def test_class_as_a_handler_is_refused_with_a_remedy():
    class Booking:
        def __call__(self, order: str): ...

    with pytest.raises(ConfigurationError, match="pass a callable instance"):
        Worker().trigger("orders")(Booking)
