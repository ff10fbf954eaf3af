"""The errors that real HTTP clients raise show whether their request may have taken effect."""

import asyncio
import socket
import struct
import threading
from contextlib import contextmanager
from itertools import pairwise
from urllib.request import ProxyHandler, build_opener

import pytest

from jmsclient import NoEffectError, RequestTimeoutError, SendError, TransientError
from jmsclient.trigger.policies.interruptions import has_interruption

pytestmark = pytest.mark.rule("TR-57")
WAIT = 0.3


def chain(*errors, implicit=False):
    for error, cause in pairwise(errors):
        setattr(error, "__context__" if implicit else "__cause__", cause)
    return errors[0]


def hiding(cause):
    error = chain(ValueError(), cause, implicit=True)
    error.__suppress_context__ = True
    return error


def client_error(name):
    package, _, kind = name.partition(".")
    return type(kind, (Exception,), {"__module__": f"{package}.errors"})()


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (chain(ValueError(), OSError(), TimeoutError()), True),
        (chain(ValueError(), BrokenPipeError(), implicit=True), True),
        (chain(ValueError(), ExceptionGroup("", [KeyError(), TimeoutError()])), True),
        (chain(ConnectionRefusedError(), TimeoutError(), implicit=True), True),
        (chain(client_error("httpx.ConnectTimeout"), TimeoutError(), client_error("httpx.ReadTimeout")), True),
        (client_error("httpx.ReadError"), True),
        (RequestTimeoutError(), True),
        (SendError("", in_doubt=["1"]), True),
        (chain(SendError("", unsent=["1"]), ConnectionResetError()), False),
        (client_error("tarfile.ReadError"), False),
        (hiding(TimeoutError()), False),
        (chain(ValueError(), ConnectionRefusedError()), False),
        (chain(ValueError(), client_error("botocore.ConnectTimeoutError"), TimeoutError()), False),
        (chain(ValueError(), TransientError(), TimeoutError()), False),
        (chain(ValueError(), NoEffectError(), TimeoutError()), False),
        (chain(loop := ValueError(), KeyError(), loop), False),
    ],
)
def test_causes_show_an_interruption(error, expected):
    assert has_interruption(error) is expected


def post_with_requests(url):
    with pytest.importorskip("requests").Session() as session:
        session.trust_env = False
        session.post(url, timeout=WAIT)


def post_with_httpx(url):
    pytest.importorskip("httpx2").post(url, timeout=WAIT, trust_env=False)


def post_with_async_httpx(url):
    async def post():
        async with pytest.importorskip("httpx2").AsyncClient(timeout=WAIT, trust_env=False) as client:
            await client.post(url)

    asyncio.run(post())


def post_with_aiohttp(url):
    aiohttp = pytest.importorskip("aiohttp")

    async def post():
        timeout = aiohttp.ClientTimeout(sock_connect=WAIT, sock_read=WAIT)
        async with aiohttp.ClientSession(timeout=timeout) as session, session.post(url) as response:
            await response.read()

    asyncio.run(post())


def post_with_urllib(url):
    with build_opener(ProxyHandler({})).open(url, b"", timeout=WAIT) as response:
        response.read()


def answer(server, behaviour):
    connection, _ = server.accept()
    with connection:
        connection.recv(65536)
        if behaviour == "resets":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif behaviour == "cuts its answer":
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npa")


@contextmanager
def provider(behaviour):
    """Yield the URL of a local server that fails in this way."""
    with socket.socket() as server, socket.socket() as earlier_client:
        server.bind(("127.0.0.1", 0))
        if behaviour != "refuses":
            server.listen(0)
        if behaviour == "has a full backlog":
            earlier_client.connect(server.getsockname())
        elif behaviour not in ("refuses", "hangs"):
            threading.Thread(target=answer, args=(server, behaviour), daemon=True).start()
        yield f"http://127.0.0.1:{server.getsockname()[1]}/payments"


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(socket, "TCP_CORK"), reason="needs Linux's treatment of a full backlog")
@pytest.mark.parametrize("behaviour", ["hangs", "closes", "resets", "cuts its answer", "refuses", "has a full backlog"])
@pytest.mark.parametrize("post", [post_with_requests, post_with_httpx, post_with_async_httpx, post_with_aiohttp, post_with_urllib])
def test_client_error_is_an_interruption_unless_it_precedes_the_request(post, behaviour):
    with provider(behaviour) as url, pytest.raises(Exception) as caught:  # each client has its own errors
        post(url)
    # urllib raises the same error for a timeout while it connects and while it sends.
    is_unsent = behaviour == "refuses" or (behaviour == "has a full backlog" and post is not post_with_urllib)
    assert has_interruption(caught.value) is not is_unsent
