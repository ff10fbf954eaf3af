"""No part of a secret in a broker or history string reaches an error, a log, a repr or a command's output."""

import socket
import traceback

import psycopg
import pytest

from jmsclient import Worker
from jmsclient.errors import JmsClientError
from jmsclient.history import SqlHistory, open_history
from jmsclient.transport.registry import parse_failover_urls
from jmsclient.urls.redaction import hide_secrets, redact
from jmsclient_amqp.connection.settings import parse_endpoint

SECRETS = ["hush", *(f"hush{mark}hush" for mark in [*"@/?#&;,:=% )[\n", "://", "?x=", "&x="])]
FORMATS = [
    "jdbc:sqlserver://HOST;user=sa;password={}",
    "jdbc:oracle:thin:shop/{}@HOST/shop",
    "host=HOST dbname=shop password='{}'",
    "HOST,password={},ssl=True",
    "Endpoint=sb://HOST/;SharedAccessKeyName=Root;SharedAccessKey={}",
    "Server=HOST;Uid=sa;Pwd={}",
    '{{"password": "{}"}}',
    "ada:{}@HOST",
    "memory:?password={}",
    "failover:(amqp://ada:{0}@HOST,amqp://ada:{0}@HOST)?reconnect=no",
    "amqps://HOST?key_password={}",
    "amqp://HOST?vhost=a;credential={}",
    "redis://HOST?confirm=none;password={}",
    *(
        f"{scheme}://{rest}"
        for scheme in ("amqp", "redis", "redis+sentinel", "postgresql", "mysql")
        for rest in ("ada:{}@HOST/0", "ada:{}@HOST", "HOST/0;password={}")
    ),
]


def output_of(call, *arguments):
    try:
        return repr(call(*arguments))
    except JmsClientError as error:
        return "".join(traceback.format_exception(error, limit=0))


def describe_broker(url):
    urls = parse_failover_urls(url)
    return (
        str(urls),
        urls,
        [output_of(parse_endpoint, endpoint) for endpoint in urls.endpoints if endpoint.scheme.startswith("amqp")],
    )


def describe_history(url):
    with open_history(url) as history:
        return history, output_of(history.statistics) if isinstance(history, SqlHistory) else ""


@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.slow
def test_no_secret_is_shown(form, monkeypatch):
    def refuse(text, **_):
        settings = psycopg.conninfo.conninfo_to_dict(text)
        raise psycopg.OperationalError(str([value for name, value in settings.items() if name != "password"]))

    def refuse_address(address, *_, **__):
        raise ConnectionRefusedError(str(address))

    monkeypatch.setattr(psycopg, "connect", refuse)
    monkeypatch.setattr(socket, "create_connection", refuse_address)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: pytest.fail("this test must not connect"))
    for secret in SECRETS:
        url = form.replace("HOST", "server.invalid:1234").format(secret)
        shown = [redact(url), redact(url, details=False), output_of(open_history, url.encode())]
        shown += [output_of(call, url) for call in (describe_broker, describe_history, SqlHistory, Worker)]
        assert not [text for text in shown if "hush" in text], url


def test_driver_error_does_not_reveal_connection_string():
    with SqlHistory(lambda: psycopg.conninfo.conninfo_to_dict("shop/hush")) as history:
        shown = output_of(history.statistics)
    assert "check the connection string" in shown
    assert "hush" not in shown


@pytest.mark.parametrize(
    "url",
    [
        "embedded:shop?store=/var/lib/shop.db&attach=yes",
        "sqlite:C:\\my data\\history.db",
        "amqps://ada@[::1]:5671?vhost=shop&verify=no",
        "failover:(amqp://one,amqp://two:5673)?max_reconnect_attempts=3",
        "redis+sentinel://one:26379,two/shop/0?confirm=replicas(1)",
    ],
)
def test_url_without_secrets_is_not_redacted(url):
    assert redact(url) == url


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("500 Server Error for url: http://maps.test/geo?q=1&key=S3", "500 Server Error for url: http://maps.test/***"),
        ("Max retries exceeded with url: /geo?key=S3 (Caused by it)", "Max retries exceeded with url: /*** (Caused by it)"),
        ("error '500' for url 'https://ada:S3@maps.test/?k=it's' now", "error '500' for url 'https://***@maps.test/***' now"),
        ("no postgresql://ada:S/3@x@db/shop", "no postgresql://***@db/shop"),
        ("no https://S3@maps.test/geo?S3", "no https://***@maps.test/***"),
        ("no https://ada:S3…", "no https://***…"),
        ("no https://maps.test/#access=S3", "no https://maps.test/***"),
        ("control characters: '/geo?q=1 Main Street&key=S3' (found)", "control characters: '/geo?*** Main Street&***' (found)"),
        ("no host=db password=S3 port=1", "no host=db password=*** port=1"),
        ("Illegal header value b'Bearer sk_live_S3\\n'", "Illegal header value b'Bearer ***\\n'"),
        ('refused {"password":"S \\"3", "user":"ada"}', 'refused {"password":"***", "user":"ada"}'),
        ("no login with {'X-Api-Key': 'S3'}", "no login with {'X-Api-Key': '***'}"),
        ("invalid token: expired", None),
        ("is order 17 paid? state=unknown, ask ada@example.com", None),
        ("404 for https://shop.test:8443/users/ada@example.com", "404 for https://shop.test:8443/***"),
        ("500, url='HTTPS://chat.test/services/T0/S3'", "500, url='HTTPS://chat.test/***'"),
        ("Max retries exceeded with url: /bot1:S3/send (Caused by it)", "Max retries exceeded with url: /*** (Caused by it)"),
        ("Redirect location: '/services/S3/'", "Redirect location: '/***'"),
        (r"URL can't contain control characters. '/services/S3\n' (found)", "URL can't contain control characters. '/***' (found)"),
        ("Invalid URL 'hooks.chat.test/services/S3': No scheme supplied", "Invalid URL 'hooks.chat.test/***': No scheme supplied"),
        ("Invalid URL 'http:///services/S3': No host supplied", "Invalid URL 'http:///***': No host supplied"),
        ("<ProtocolError for 10.0.0.7:8080/S3: 500 Error>", "<ProtocolError for 10.0.0.7:8080/***: 500 Error>"),
        ("no adapters for 'chat:8080/S3' or localhost/S3", "no adapters for 'chat:8080/***' or localhost/***"),
        ("no file 'data/in.csv', '/srv/shop.test/a' or queue://shop.orders/a, at 10:30/1.5/2 as application/json", None),
        ("no wss://[::1]:443/link/S3.", "no wss://[::1]:443/***."),
        (r'{"hook": "https:\/\/chat.test\/S3"}', r'{"hook": "https:\/\/chat.test\/***"}'),
        ('{"type":"https://shop.test/S3","detail":"sold out"}', '{"type":"https://shop.test/***","detail":"sold out"}'),
        (r'"{\"a\":\"https://shop.test/S3\",\"code\":17}"', r'"{\"a\":\"https://shop.test/***\",\"code\":17}"'),
        ("<a>https://shop.test/S3</a><code>17</code>", "<a>https://shop.test/***</a><code>17</code>"),
        ('no https://shop.test/a?q={"a":"b","c":"S3"} here', 'no https://shop.test/***"} here'),
        ('no https://shop.test?q=["a","S3"] here', 'no https://shop.test?***"] here'),
        ("no answer from https://chat.test/ or https://chat.test, see /etc/hosts", None),
        ("expected the element {http://shop.test/orders}Order", None),
        ("Basic authentication is missing, and/or? R&D says #1", None),
    ],
)
def test_error_text_loses_only_its_secrets(text, expected):
    assert hide_secrets(text) == hide_secrets(hide_secrets(text)) == (expected or text)
