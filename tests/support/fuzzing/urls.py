"""Generates broker and history URLs, and runs the steps that parse them. Nothing here connects."""

from __future__ import annotations

import re
from importlib.util import find_spec
from random import Random
from urllib.parse import quote, unquote

from jmsclient.errors import ConfigurationError, StoreError
from jmsclient.history import open_history
from jmsclient.transport.registry import find_backend, parse_failover_urls
from jmsclient.urls.redaction import redact
from jmsclient_amqp.connection.settings import parse_endpoint
from jmsclient_amqp.products.measurements import read_measurements
from jmsclient_embedded.parameters import ALLOWED, parse_parameters
from jmsclient_jvm.settings import parse_settings
from tests.support.fuzzing.runner import SECRET, refusal
from tests.support.fuzzing.text import PIECES, mutate, odd_value

_RECONNECT = "reconnect=yes max_reconnect_attempts=3 initial_reconnect_delay=1 max_reconnect_delay=5"
_TLS = "ca_file=empty cert_file=empty key_file=empty verify=yes"
_AMQP = (
    f"{_RECONNECT} sasl=PLAIN insecure_plain=yes vhost=shop idle_timeout=30 max_frame_bytes=1024 provider=artemis drain_timeout=5 "
    "max_message_bytes=100000 declare=classic capabilities=binary announced_backups=no check_addresses=no heartbeat=5"
)
_JVM = (
    f"{_RECONNECT} classpath=empty factory=a.Factory transactions=no sessions=2 poll_interval=1 timed_receive=no profile=none "
    "obey_defreada=yes check_addresses=no set.brokerURL=tcp://other.invalid:1 jndi.java.naming.provider.url=t3://other.invalid"
)
_IBM = f"{_JVM} {_TLS} tls=yes ccdt=empty bindings=. cipher_suite=ANY_TLS12 peer_name=CN%3Da"
_REDIS = (
    "confirm=fsync compact=yes db=1 socket_timeout=1 socket_connect_timeout=1 socket_keepalive=yes max_connections=5 protocol=3 "
    "health_check_interval=1 client_name=a encoding=utf-8 retry_on_timeout=yes retry_on_error=a sentinel_username=a timeout=1 "
    "connection_class=a parser_class=a credential_provider=a host=a port=1 username=a retry=1"
)
_REDIS_TLS = f"{_REDIS} ssl_ca_certs=binary ssl_certfile=empty ssl_cert_reqs=none ssl_check_hostname=no ssl_min_version=771"
_POSTGRESQL = "sslmode=require connect_timeout=3 application_name=a host=a port=1 dbname=a options=-ca%3Db user=a"
_MYSQL = "charset=utf8 connect_timeout=3 ssl_ca=empty ssl_cert=empty ssl_verify_identity=yes ssl_disabled=no init_command=a user=a"

# Each form has its schemes, the rest of a valid URL, optional parameters, and the name of a parameter that holds a password.
Form = tuple[str, str, str, str]
BROKERS: tuple[Form, ...] = (
    ("amqp:// pyamqp:// AMQP:// tcp://", "broker.invalid:5672/shop", _AMQP, "password"),
    ("amqps:// amqp+ssl://", "[::1]:5671", f"{_AMQP} {_TLS}", "key_password"),
    ("artemis:// openwire://", "one.invalid:61616,two.invalid", f"{_JVM} {_TLS} tls=yes", "set.password"),
    ("ibmmq://", "one.invalid:1414,[::1]/QM1?channel=APP", _IBM, "key_password"),
    ("ibmmq:///", "QM1", _IBM, "set.password"),
    ("t3:// t3s:// nsp:// nhps:// ems:// emss://", "one.invalid:7001", _JVM, "jndi.java.naming.security.credentials"),
    ("jvm:", "?factory=a.Factory", _JVM, "set.password"),
    ("embedded:", "shop", " ".join(f"{name}=1" for name in ALLOWED), "password"),
)
HISTORIES: tuple[Form, ...] = (
    ("redis:// valkey://", "cache.invalid:6379/1", _REDIS, "password"),
    ("rediss://", "[::1]:6380", _REDIS_TLS, "ssl_password"),
    ("redis+sentinel:// rediss+sentinel://", "one.invalid:26379,two.invalid/main/1", _REDIS_TLS, "sentinel_password"),
    ("redis+cluster:// valkeys+cluster://", "one.invalid:7000,two.invalid", _REDIS, "password"),
    ("postgresql:// postgres:// postgresql+psycopg://", "one.invalid:5432,two.invalid/shop", _POSTGRESQL, "password"),
    ("mysql:// mariadb+pymysql://", "db.invalid:3306/shop", _MYSQL, "password"),
    ("sqlite: memory:", "folder/history.db", "compact=yes mode=ro", "password"),
)
_PATH_PARAMETER = re.compile(r"(?is)(?:file|store|classpath|capabilities|ccdt|bindings|ssl_(?:ca|cert|key)\w*)=.*(?:[/\\~]|\.\.)")


def broker_url(random: Random) -> str:
    match random.randrange(10):
        case 0:
            url = f"failover:({_url(random, BROKERS)},{_url(random, BROKERS)}){_query(random, '', f'{_RECONNECT} randomize=no')}"
        case 1:
            start = mutate(random, "Endpoint=sb://shop.invalid/;SharedAccessKeyName=app", random.randrange(2))
            url = f"{start};SharedAccessKey={_password(random)}"
        case _:
            url = _url(random, BROKERS)
    return _mutate_whole(random, url)


def history_url(random: Random) -> str:
    return _mutate_whole(random, _url(random, HISTORIES))


def _mutate_whole(random: Random, url: str) -> str:
    """Sometimes change any part of a URL. Its password may then become a host or a name, so it is no longer marked as secret."""
    return url if random.random() < 0.7 else mutate(random, url.replace(SECRET, "word"), random.randint(1, 3))


def _url(random: Random, forms: tuple[Form, ...]) -> str:
    schemes, rest, parameters, secret_parameter = random.choice(forms)
    scheme = random.choice(schemes.split())
    rest = mutate(random, rest + _query(random, rest, parameters), random.choice((0, 0, 1, 2)))
    if random.random() < 0.2:
        return f"{scheme}{rest}{'&' if '?' in rest else '?'}{secret_parameter}={_password(random)}"
    has_login = scheme.endswith("://") and random.random() < 0.7
    return f"{scheme}{random.choice(('app', 'app', ''))}:{_password(random)}@{rest}" if has_login else scheme + rest


def _query(random: Random, rest: str, parameters: str) -> str:
    pairs = random.sample(parameters.split(), random.randrange(3))
    pairs = [f"{pair.partition('=')[0]}={odd_value(random)}" if random.random() < 0.5 else pair for pair in pairs]
    return ("&" if "?" in rest else "?") + "&".join(pairs) if pairs else ""


def _password(random: Random) -> str:
    """Return a password, whose special characters the user may have forgotten to encode."""
    password = "".join(SECRET + random.choice(random.choice((PIECES, "&=@/?#,):;", [""]))) for _ in range(random.randint(1, 3)))
    return password if random.random() < 0.4 else quote(password, safe="", errors="surrogatepass")


def may_leave_folder(url: str) -> bool:
    """Return whether a URL may name a file outside the current folder."""
    url = re.sub(r"[\t\r\n]", "", url)  # as `urlsplit` does
    if re.match(r"(?is)sqlite:(?:[/\\]|.:|.*\.\.)", url):
        return True
    return any(_PATH_PARAMETER.search(unquote(pair)) for pair in url.split("&"))


def check_broker_url(url: str) -> None:
    assert SECRET not in redact(url), "password in the redacted URL"
    if may_leave_folder(url):
        return
    with refusal(ConfigurationError):
        parse_broker_url(url)


def parse_broker_url(url: str) -> None:
    """Run the steps that each backend takes before it opens a socket or a store, or starts Java."""
    urls = parse_failover_urls(url)
    assert SECRET not in f"{urls} {urls!r}", "password in the parsed URL's label"
    for endpoint in urls.endpoints:
        match find_backend(endpoint.scheme).schemes[0]:
            case "amqp":
                settings = parse_endpoint(endpoint)
                assert SECRET not in f"{settings.peer} {settings!r}", "password in the settings' label"
                read_measurements(settings.capabilities)
            case "jvm" if find_spec("jpype"):
                from jmsclient_jvm.context import JvmContext

                JvmContext(endpoint, print)
            case "jvm":  # the vendors' profiles need JPype, which the extra `test` lacks
                parse_settings(endpoint.parameters)
            case "embedded":
                parse_parameters(endpoint.parameters)


def check_history_url(url: str) -> None:
    """Create the history and close it unused. It would contact its server only at the first use."""
    assert SECRET not in redact(url), "password in the redacted URL"
    if may_leave_folder(url):
        return
    with refusal(ConfigurationError, StoreError), open_history(url) as history:
        assert SECRET not in f"{history!r} {history.display_url}", "password in the history's label"
