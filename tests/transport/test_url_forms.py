"""Connection strings as hosted brokers and other clients write them. Hosted forms are only parsed."""

import pytest

import jmsclient
from jmsclient.errors import ConfigurationError
from jmsclient.history.registry import open_history
from jmsclient.transport.registry import find_backend, parse_failover_urls, parse_url
from jmsclient.urls.redaction import redact
from jmsclient_amqp.connection.settings import parse_endpoint

KEY = "SharedAccessKeyName=Root;SharedAccessKey=a+b/c="


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("amqp+ssl://h.invalid", {"tls": True, "port": 5671}),
        ("amqp://h.invalid/", {"vhost": None}),
        ("amqp://h.invalid/%2f", {"vhost": "vhost:/"}),
        ("pyamqp://h.invalid//", {"vhost": "vhost:/"}),
        ("amqp://h.invalid/a%20b", {"vhost": "vhost:a b"}),
        (f"Endpoint=sb://h.invalid/;{KEY};EntityPath=q", {"tls": True, "username": "Root", "password": "a+b/c="}),
        (f"{KEY}; endpoint=sb://h.invalid;", {"host": "h.invalid", "provider": "service-bus"}),
        (f"Endpoint=sb://localhost;{KEY};UseDevelopmentEmulator=true;", {"tls": False, "port": 5672}),
    ],
)
def test_hosted_broker_url_forms_are_parsed(url, expected):
    settings = parse_endpoint(parse_url(url))
    assert {name: getattr(settings, name) for name in expected} == expected


@pytest.mark.parametrize("query", ["", "?randomize=true"])
def test_amazon_mq_failover_url_is_parsed(query):
    url = f"failover:(amqp+ssl://b-1.invalid:5671,amqp+ssl://b-2.invalid:5671){query}"
    assert sorted(map(str, parse_failover_urls(url).endpoints)) == ["amqps://b-1.invalid:5671", "amqps://b-2.invalid:5671"]
    assert redact(url) == url


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("ssl://h.invalid:61617", "openwire://"),
        ("stomp+ssl://h.invalid", "amqps://"),
        ("sb://h.invalid", "Endpoint=sb://"),
        ("Endpoint=sb://h.invalid;SharedAccessSignature=x", "tokens are not supported"),
        ("h.invalid:5672", "amqp://HOST:PORT"),
        ('"amqp://h.invalid"', "remove the quotes"),
        ("valkey://h.invalid", "history="),
    ],
)
def test_unsupported_url_form_error_suggests_alternative(url, advice):
    with pytest.raises(ConfigurationError, match=advice):
        find_backend(parse_url(url).scheme)


@pytest.mark.parametrize(("scheme", "kind"), [("postgresql+psycopg", "Sql"), ("valkey", "Redis"), ("valkeys", "Redis")])
def test_history_scheme_aliases_select_the_right_store(scheme, kind):
    with open_history(f"{scheme}://127.0.0.1:1/0") as history:  # opening does not connect
        assert type(history).__name__ == f"{kind}History"


@pytest.mark.real
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", ["rabbitmq", "rabbitmq42"])
def test_rabbitmq_virtual_host_is_selected_by_path_or_parameter(name, request):
    broker = request.getfixturevalue(name)
    broker.evaluate(
        'rabbit_vhost:add(<<"staging">>,<<"t">>), rabbit_auth_backend_internal:add_user(<<"stager">>,<<"pw">>,<<"t">>),'
        '[rabbit_auth_backend_internal:set_permissions(U,<<"staging">>,<<".*">>,<<".*">>,<<".*">>,<<"t">>)'
        f' || U <- [<<"stager">>,<<"{broker.user}">>]].'
    )
    with jmsclient.connect(f"{broker.url}?vhost=vhost:staging") as reader:
        consumer = reader.create_session().create_consumer("vhosts")
        for base in (broker.url, f"amqp://stager:pw@127.0.0.1:{broker.port}"):
            for suffix in ("/staging", "?vhost=staging"):
                with jmsclient.connect(base + suffix) as connection:
                    connection.create_session().create_producer("vhosts").send(suffix)
                assert consumer.receive(20).body == suffix
    jmsclient.connect(f"{broker.url}/%2F").close()
    for suffix in ("/nowhere", "?vhost=nowhere"):
        with pytest.raises(jmsclient.JmsClientError, match=r"rights|permissions"):
            jmsclient.connect(broker.url + suffix)


@pytest.mark.real
@pytest.mark.timeout(300)
def test_brokers_without_virtual_hosts_refuse_url_path(artemis):
    with pytest.raises(ConfigurationError, match="only on RabbitMQ"):
        jmsclient.connect(f"{artemis.url}/orders")
