"""Real clients raise each entry of the table against a local server, and a trigger treats their errors as the table says."""

import json
import socket
import subprocess
import sys

import pytest

from jmsclient import Delivery, HandlerTimeoutError, Retry, TriggerOptions, Worker
from jmsclient.trigger.policies.client_errors import CONNECT_FUNCTIONS, KNOWN_ERRORS, NEITHER, NOTHING_SENT, OUTCOME_UNKNOWN
from jmsclient.trigger.policies.interruptions import proof_of
from tests.support.docs import ROOT
from tests.support.failing_calls import error_of, observe
from tests.support.waiting import TIMEOUT

pytestmark = [pytest.mark.slow, pytest.mark.rule("TR-57")]
needs_linux = pytest.mark.skipif(not hasattr(socket, "TCP_CORK"), reason="needs Linux's treatment of a full backlog")
BACKLOG = "has a full backlog"
BREAKER = {"on_retry_failure": "suspend"}

HTTP_PROOFS = {
    **dict.fromkeys(["refuses", BACKLOG], NOTHING_SENT),
    **dict.fromkeys(["hangs", "closes", "resets", "cuts its answer", "answers 502", "answers 504"], OUTCOME_UNKNOWN),
    "answers 503": NEITHER,
}
REDIS_PROOFS = {
    **dict.fromkeys(["refuses", BACKLOG, "reads nothing", "closes in the handshake"], NOTHING_SENT),
    **dict.fromkeys(["closes", "resets"], OUTCOME_UNKNOWN),
}
PROOFS = {
    **dict.fromkeys(["requests", "httpx", "async_httpx", "aiohttp", "urllib"], HTTP_PROOFS),
    **dict.fromkeys(["redis", "async_redis"], REDIS_PROOFS),
    "redis_without_handshake": {"reads nothing": OUTCOME_UNKNOWN},
    "async_redis_without_handshake": {"reads nothing": OUTCOME_UNKNOWN},
    "httpx_with_upload": {"reads nothing": OUTCOME_UNKNOWN},
    "httpx_with_raw_writes": {"resets": OUTCOME_UNKNOWN},
    "httpx_with_full_pool": {"cuts its answer": NOTHING_SENT},
    "azure": {behaviour: proof for behaviour, proof in HTTP_PROOFS.items() if not behaviour.startswith("answers")},
    "botocore": {"refuses": NOTHING_SENT, BACKLOG: NOTHING_SENT, "hangs": OUTCOME_UNKNOWN, "closes": OUTCOME_UNKNOWN},
    "asyncpg": {
        BACKLOG: NOTHING_SENT,
        "closes in the handshake": NOTHING_SENT,
        "hangs": OUTCOME_UNKNOWN,
        "closes": OUTCOME_UNKNOWN,
    },
    "psycopg": {BACKLOG: NOTHING_SENT},
    "pymysql": {BACKLOG: NOTHING_SENT},
    "smtplib": {BACKLOG: NOTHING_SENT, "closes": OUTCOME_UNKNOWN},
    "asyncio": {"closes": OUTCOME_UNKNOWN},
    "subprocess": {"reads nothing": OUTCOME_UNKNOWN},
    "grpc": {
        "refuses": NOTHING_SENT,
        **dict.fromkeys(["hangs", "closes", "answers UNAVAILABLE"], OUTCOME_UNKNOWN),
        "answers NOT_FOUND": NEITHER,
    },
    "async_grpc": {"refuses": NOTHING_SENT, "hangs": OUTCOME_UNKNOWN},
    "google_grpc": {"hangs": OUTCOME_UNKNOWN},
}
"""What each client's error must prove after each behaviour of its server."""

ENTRIES = {
    ("aiohttp", "refuses"): ["aiohttp.ClientConnectorError"],
    ("aiohttp", BACKLOG): ["aiohttp.ConnectionTimeoutError"],
    ("aiohttp", "hangs"): ["aiohttp.ServerTimeoutError"],
    ("aiohttp", "closes"): ["aiohttp.ServerDisconnectedError"],
    ("aiohttp", "resets"): ["aiohttp.ClientOSError"],
    ("aiohttp", "cuts its answer"): ["aiohttp.ClientPayloadError"],
    ("aiohttp", "answers 504"): ["aiohttp.ClientResponseError"],
    ("async_redis", BACKLOG): ["redis.asyncio.connection.connect_check_health"],
    ("asyncio", "closes"): ["asyncio.IncompleteReadError"],
    ("asyncpg", BACKLOG): ["asyncpg.connection.connect"],
    ("asyncpg", "closes"): ["asyncpg.ConnectionDoesNotExistError"],
    ("azure", BACKLOG): ["azure.ServiceRequestError"],
    ("azure", "hangs"): ["azure.ServiceResponseError"],
    ("azure", "cuts its answer"): ["azure.IncompleteReadError"],
    ("botocore", "refuses"): ["botocore.EndpointConnectionError"],
    ("botocore", BACKLOG): ["ConnectTimeoutError"],
    ("botocore", "hangs"): ["ReadTimeoutError"],
    ("google_grpc", "hangs"): ["DeadlineExceeded"],
    ("grpc", "refuses"): ["grpc.RpcError"],
    ("grpc", "closes"): ["grpc.RpcError"],
    ("httpx", "refuses"): ["httpx.ConnectError", "httpcore.ConnectError"],
    ("httpx", BACKLOG): ["ConnectTimeout"],
    ("httpx", "hangs"): ["ReadTimeout", "httpx.TimeoutException", "httpcore.TimeoutException"],
    ("httpx", "closes"): ["httpx.RemoteProtocolError", "httpcore.RemoteProtocolError"],
    ("httpx", "resets"): ["httpx.ReadError", "httpcore.ReadError"],
    ("httpx", "answers 504"): ["httpx.HTTPStatusError"],
    ("httpx_with_full_pool", "cuts its answer"): ["PoolTimeout"],
    ("httpx_with_raw_writes", "resets"): ["httpx.WriteError", "httpcore.WriteError"],
    ("httpx_with_upload", "reads nothing"): ["WriteTimeout"],
    ("psycopg", BACKLOG): ["psycopg.ConnectionTimeout"],
    ("redis", BACKLOG): ["redis.connection.connect_check_health"],
    ("redis", "closes"): ["redis.ConnectionError"],
    ("redis_without_handshake", "reads nothing"): ["redis.TimeoutError"],
    ("requests", "hangs"): ["requests.Timeout", "urllib.TimeoutError"],
    ("requests", "cuts its answer"): ["requests.ChunkedEncodingError", "urllib.ProtocolError"],
    ("requests", "answers 504"): ["requests.HTTPError"],
    ("smtplib", BACKLOG): ["socket.create_connection"],
    ("smtplib", "closes"): ["smtplib.SMTPServerDisconnected"],
    ("subprocess", "reads nothing"): ["subprocess.TimeoutExpired"],
    ("urllib", "cuts its answer"): ["http.IncompleteRead"],
    ("urllib", "answers 504"): ["urllib.HTTPError"],
}
"""The entries of the table that a case must provoke."""


def observe_in_own_process(client, behaviour):
    command = [sys.executable, "-m", "tests.support.failing_calls", client, behaviour]
    return json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, timeout=2 * TIMEOUT, check=True).stdout)


@needs_linux
@pytest.mark.parametrize(("client", "behaviour"), [(client, behaviour) for client in PROOFS for behaviour in PROOFS[client]])
def test_real_clients_error_proves_what_happened(client, behaviour):
    seen = (observe_in_own_process if "grpc" in client else observe)(client, behaviour)
    assert seen["proof"] == PROOFS[client][behaviour].name, seen
    assert set(ENTRIES.get((client, behaviour), ())) <= set(seen["entries"]), seen


def test_every_entry_is_provoked():
    provoked = {(name, PROOFS[client][behaviour]) for (client, behaviour), names in ENTRIES.items() for name in names}
    assert provoked == {(entry.name, entry.proof) for entry in KNOWN_ERRORS} | {(name, NOTHING_SENT) for name in CONNECT_FUNCTIONS}


@needs_linux
@pytest.mark.parametrize("client", ["smtplib", "urllib", "redis", "asyncpg", "azure"])
def test_connect_timeout_does_not_hide_the_timeout_of_an_earlier_call(client):
    try:
        raise error_of("urllib", "hangs")
    except TimeoutError as earlier:
        error = innermost = error_of(client, BACKLOG)
        while innermost.__context__ not in (None, earlier):
            innermost = innermost.__context__
        innermost.__context__ = earlier  # as in a fall-back, also where an event loop ran the call
    assert proof_of(error) is OUTCOME_UNKNOWN


@needs_linux
def test_handlers_timeout_is_unknown_although_it_ended_a_connect():
    traceback = error_of("asyncpg", BACKLOG).__traceback__
    assert proof_of(HandlerTimeoutError("").with_traceback(traceback)) is OUTCOME_UNKNOWN


def run_failing(jms, error, *, is_step=False, messages=1, **settings):
    """Send messages to a handler that always raises `error`. Return its calls, parked messages, dead letters and state."""
    calls = []
    worker = Worker(history="sqlite:history.db")

    def pay():
        calls.append(error)
        raise error

    @worker.trigger("orders", **settings)
    def charge(order: str, delivery: Delivery):
        return delivery.once("pay", pay) if is_step else pay()

    jms.run(worker)
    for number in range(messages):
        jms.send("orders", str(number))
        jms.settled()
    return len(calls), len(jms.in_doubt), len(jms.dead_letters), worker.triggers["orders"].state


@needs_linux
@pytest.mark.parametrize("client", ["smtplib", "aiohttp", "redis"])
@pytest.mark.parametrize(
    ("settings", "calls"),
    [
        ({"retry": 2}, 1),
        (BREAKER, 1),
        ({"retry": 2, "in_doubt": "run"}, 3),
        (BREAKER | {"retry": 2, "in_doubt": "run"}, 3),
        (BREAKER | {"in_doubt": "run"}, 1),
        ({"retry": Retry(2, on=KeyError), "in_doubt": "run"}, 1),
        ({"retry": Retry(2, on=Exception)}, 3),
    ],
)
def test_connect_timeout_is_retried_only_if_the_handler_may_run_twice(jms, client, settings, calls):
    assert run_failing(jms, error_of(client, BACKLOG), **settings) == (calls, 0, 1, "enabled")


@needs_linux
def test_pythons_connect_timeout_is_retried_wherever_its_other_timeouts_are(jms):
    error = error_of("smtplib", BACKLOG)
    assert run_failing(jms, error, retry=2, options=TriggerOptions(abandoned="retry")) == (3, 0, 1, "enabled")


@pytest.mark.parametrize(("client", "behaviour"), [("httpx", "refuses"), ("httpx", "answers 504"), ("aiohttp", "hangs")])
def test_exhausted_client_errors_suspend_a_breaker_only_at_its_limit(jms, client, behaviour):
    error = error_of(client, behaviour)
    assert run_failing(jms, error, messages=2, **BREAKER, retry=1, in_doubt="run", suspend_after=2) == (4, 0, 2, "suspended")


def test_listed_client_error_suspends_a_breaker(jms):
    error = error_of("httpx", "refuses")
    with pytest.raises(AssertionError, match="is suspended, and 1 message is not done"):
        run_failing(jms, error, **BREAKER, retry=Retry(1, on=type(error)), in_doubt="run")


def test_gateways_timeout_is_parked(jms):
    assert run_failing(jms, error_of("httpx", "answers 504"), retry=2) == (1, 1, 0, "enabled")


@needs_linux
@pytest.mark.parametrize("in_doubt", ["park", "run"])
@pytest.mark.parametrize(("client", "behaviour"), [("smtplib", BACKLOG), ("httpx", "refuses"), ("httpx", "answers 504")])
def test_table_does_not_apply_inside_a_step(jms, client, behaviour, in_doubt):
    assert run_failing(jms, error_of(client, behaviour), is_step=True, retry=2, in_doubt=in_doubt) == (1, 1, 0, "enabled")
