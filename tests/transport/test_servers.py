"""The hosts and ports that a broker URL names."""

import pytest

from jmsclient.transport.registry import parse_failover_urls
from jmsclient.transport.servers import DEFAULT_PORTS, broker_servers
from jmsclient_amqp.transport import AmqpBackend
from jmsclient_jvm.backend import JvmBackend


@pytest.mark.parametrize(
    ("url", "servers"),
    [
        ("amqp://app:secret@North/shop?declare=no", "north:5672/shop"),
        ("failover:(amqp://north/%2F,amqp://north//,amqp://north?vhost=a%20b)", "north:5672 north:5672/a%20b"),
        ("amqps://[::1]", "[::1]:5671"),
        ("failover:(amqp://app:secret@south:01,amqp://north,amqp://north:5672)", "north:5672 south:1"),
        ("artemis://app:secret@north,south:1?classpath=lib", "north:61616 south:1"),
        ("ibmmq://north,south:1415/QM1?channel=APP", "north:1414 south:1415"),
        ("t3s://north,south", "north:7002 south:7002"),
        ("ibmmq:///QM1?ccdt=table.json", ""),
        ("jvm://app:secret@?factory=Factory", ""),
        ("openwire://north?set.brokerURL=tcp://south:1", ""),
        ("failover:(ibmmq://north/QM1?channel=APP,ibmmq:///QM1?ccdt=table.json)", ""),
        ("embedded:north", "embedded:north"),
        ("embedded:", ""),
    ],
)
def test_servers_have_ports_and_no_credentials(url, servers):
    assert broker_servers(parse_failover_urls(url)) == servers.split()


def test_every_scheme_with_hosts_has_a_default_port():
    assert set(DEFAULT_PORTS) == {*AmqpBackend.schemes, *JvmBackend.schemes} - {"jvm"}
