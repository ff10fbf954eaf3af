"""A requeue over AMQP leaves a message that ActiveMQ Classic would garble for its OpenWire consumer."""

import secrets

import pytest

from jmsclient import connect
from jmsclient.history import open_history
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from jmsclient.operations.classic_transformer import ClassicTransformer
from tests.support.brokers.classic import Classic
from tests.support.brokers.fixtures import started

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


class ConvertingClassic(Classic):
    def environment(self):
        return {**super().environment(), "BROKER_OPTIONS": "?transport.transformer=jms"}


@pytest.fixture(scope="module")
def converting_classic(tmp_path_factory):
    yield from started(ConvertingClassic, tmp_path_factory)


@pytest.fixture
def name():
    return f"n{secrets.token_hex(4)}"


def test_openwire_dead_letter_needs_an_openwire_url(shipped_classic, jmsclient, name):
    amqp, openwire = (("--url", url) for url in (shipped_classic.url, shipped_classic.java_url))
    retry = ("dead-letters", "retry", "--all", "--queue", f"{name}.failed", "--to", name)
    assert jmsclient("send", f"{name}.failed", "tea", *openwire).returncode == 0
    assert jmsclient("send", f"{name}.failed", "coffee", *amqp).returncode == 0
    refused = jmsclient(*retry, *amqp)
    assert (refused.returncode, refused.stdout.count("was requeued"), "openwire://" in refused.stderr) == (1, 1, True)
    assert jmsclient("receive", name, "--timeout", "30", *amqp).stdout == "coffee\n"
    assert jmsclient(*retry, *openwire).returncode == 0
    assert jmsclient("receive", name, "--timeout", "30", *openwire).stdout == "tea\n"


def test_message_that_a_java_client_parked_stays_in_the_history(shipped_classic, jmsclient, name):
    url = f"sqlite:{jmsclient.folder / 'history.db'}"
    with open_history(url) as history:
        envelope = encode(PlainContent(kind=MessageKind.TEXT, body="tea"))
        history.park("orders", "17", source="uuid", token="t", envelope=envelope, reason="abandoned")
        result = jmsclient("in-doubt", "decide", "17", "--requeue", "--to", name, "--history", url, "--url", shipped_classic.url)
        assert (result.returncode, "openwire://" in result.stderr, len(history.in_doubt())) == (1, True, 1)


def test_connector_that_converts_may_requeue(converting_classic, jmsclient, name):
    with connect(converting_classic.url) as connection:
        assert not ClassicTransformer(connection).garbles
        connection.send(f"{name}.failed", "tea")
    result = jmsclient("dead-letters", "retry", "--all", "--queue", f"{name}.failed", "--to", name, "--url", converting_classic.url)
    assert (result.returncode, result.stdout.count("was requeued")) == (0, 1)
