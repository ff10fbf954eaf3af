"""Calls of real clients to a failing local server. Each client makes one attempt, and ignores the environment's proxies.

As a program, this module prints what one call's error proves. gRPC needs that, because its threads outlive its channels.
"""

from __future__ import annotations

import asyncio
import json
import smtplib
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from inspect import iscoroutine
from itertools import repeat
from traceback import walk_tb
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

from jmsclient.history.failures import causes
from jmsclient.trigger.policies.client_errors import CONNECT_FUNCTIONS, KNOWN_ERRORS, class_names
from jmsclient.trigger.policies.interruptions import proof_of
from tests.support import failing_server as servers
from tests.support.failing_server import HOST, failing_server
from tests.support.waiting import TIMEOUT

SHORT_TIMEOUT = 0.1


@dataclass(frozen=True)
class Target:
    """A server's port, and the client's timeouts. Only the timeout that is meant to expire is short."""

    port: int
    connect: float
    read: float

    @property
    def url(self) -> str:
        return f"http://{HOST}:{self.port}/payments"

    @property
    def timeout(self) -> float:
        return min(self.connect, self.read)


def call_requests(target: Target) -> None:
    import requests

    with requests.Session() as session:
        session.trust_env = False
        session.post(target.url, timeout=(target.connect, target.read)).raise_for_status()


def _httpx_settings(target: Target) -> dict[str, Any]:
    import httpx2

    return {"timeout": httpx2.Timeout(target.read, connect=target.connect), "trust_env": False, "verify": False}


def call_httpx(target: Target) -> None:
    import httpx2

    httpx2.post(target.url, **_httpx_settings(target)).raise_for_status()


async def call_async_httpx(target: Target) -> None:
    import httpx2

    async with httpx2.AsyncClient(**_httpx_settings(target)) as client:
        (await client.post(target.url)).raise_for_status()


def call_httpx_with_upload(target: Target) -> None:
    import httpx2

    httpx2.post(target.url, content=repeat(bytes(2**20)), **_httpx_settings(target))


def call_httpx_with_raw_writes(target: Target) -> None:
    """Write to the new connection from a trace hook, because httpx ignores a write error in an HTTP/1.1 request."""
    import httpx2

    def write_until_cut(event: str, details: dict[str, Any]) -> None:
        if event == "connection.connect_tcp.complete":
            with closing(details["return_value"]) as stream:
                while True:
                    stream.write(b"POST / HTTP/1.1\r\n\r\n", TIMEOUT)

    with httpx2.Client(**_httpx_settings(target)) as client:
        client.post(target.url, extensions={"trace": write_until_cut})


def call_httpx_with_full_pool(target: Target) -> None:
    import httpx2

    client = httpx2.Client(limits=httpx2.Limits(max_connections=1), **_httpx_settings(target))
    with client, client.stream("POST", target.url):
        client.post(target.url, timeout=SHORT_TIMEOUT)


async def call_aiohttp(target: Target) -> None:
    import aiohttp

    timeout = aiohttp.ClientTimeout(sock_connect=target.connect, sock_read=target.read)
    async with aiohttp.ClientSession(timeout=timeout, raise_for_status=True) as session, session.post(target.url) as response:
        await response.read()


def call_urllib(target: Target) -> None:
    try:
        with build_opener(ProxyHandler({})).open(target.url, b"", timeout=target.timeout) as response:
            response.read()
    except HTTPError as error:
        error.close()
        raise


def call_azure(target: Target) -> None:
    from azure.core import PipelineClient
    from azure.core.pipeline.transport import RequestsTransport
    from azure.core.rest import HttpRequest

    transport = RequestsTransport(use_env_settings=False, connection_timeout=target.connect, read_timeout=target.read)
    with PipelineClient(target.url, policies=[], transport=transport) as client:
        client.send_request(HttpRequest("POST", target.url))


def call_botocore(target: Target) -> None:
    from botocore.awsrequest import AWSRequest
    from botocore.httpsession import URLLib3Session

    with closing(URLLib3Session(timeout=target.timeout)) as session:
        session.send(AWSRequest("POST", target.url).prepare())


def _redis_settings(target: Target) -> dict[str, Any]:
    timeouts = {"socket_connect_timeout": target.connect, "socket_timeout": target.read}
    return {"host": HOST, "port": target.port, "protocol": 2, "retry": None, **timeouts}


def call_redis(target: Target, **settings: Any) -> None:
    import redis

    with redis.Redis(**_redis_settings(target), **settings) as client:
        client.incr("balance")


async def call_async_redis(target: Target, **settings: Any) -> None:
    import redis.asyncio

    async with redis.asyncio.Redis(**_redis_settings(target), **settings) as client:
        await client.incr("balance")


# On a busy machine, a short timeout that is meant for the command could expire in the handshake.
call_redis_without_handshake = partial(call_redis, driver_info=None)
call_async_redis_without_handshake = partial(call_async_redis, driver_info=None)


async def call_asyncpg(target: Target) -> None:
    import asyncpg

    connection = await asyncpg.connect(host=HOST, port=target.port, user="shop", password="", ssl=False, timeout=target.connect)
    try:
        await connection.execute("CALL pay()", timeout=target.read)
    finally:
        connection.terminate()


def call_psycopg(target: Target) -> None:
    import psycopg

    psycopg.connect(host=HOST, port=target.port, connect_timeout=2)  # its shortest timeout


def call_pymysql(target: Target) -> None:
    import pymysql

    pymysql.connect(host=HOST, port=target.port, connect_timeout=target.connect)


def call_smtplib(target: Target) -> None:
    with closing(smtplib.SMTP(HOST, target.port, local_hostname="localhost", timeout=target.timeout)) as client:
        client.noop()


async def call_asyncio(target: Target) -> None:
    reader, writer = await asyncio.open_connection(HOST, target.port)
    with closing(writer):
        writer.write(b"pay")
        await reader.readexactly(2)


def call_subprocess(target: Target) -> None:
    program = f"import socket; socket.create_connection(({HOST!r}, {target.port})).recv(1)"
    subprocess.run([sys.executable, "-S", "-c", program], timeout=target.read, check=True)


def call_grpc(target: Target) -> None:
    import grpc

    with grpc.insecure_channel(f"{HOST}:{target.port}", [("grpc.enable_http_proxy", 0)]) as channel:
        channel.unary_unary("/bank/charge")(b"17", timeout=target.read)


async def call_async_grpc(target: Target) -> None:
    import grpc

    async with grpc.aio.insecure_channel(f"{HOST}:{target.port}", [("grpc.enable_http_proxy", 0)]) as channel:
        await channel.unary_unary("/bank/charge")(b"17", timeout=target.read)


def call_google_grpc(target: Target) -> None:
    from google.api_core.grpc_helpers import wrap_errors

    wrap_errors(call_grpc)(target)


@contextmanager
def failing_grpc_server(behaviour: str) -> Iterator[int]:
    """Yield the port of a gRPC server that takes a request, and then hangs, closes or answers with a code."""
    import grpc

    is_over = threading.Event()

    def charge(_request: bytes, context: Any) -> bytes:
        if behaviour.startswith("answers"):
            context.abort(grpc.StatusCode[behaviour.split()[1]], "the bank has failed to connect to all addresses")
        if behaviour == "closes":
            server.stop(0)
        is_over.wait(TIMEOUT)
        return b""

    handler = grpc.method_handlers_generic_handler("bank", {"charge": grpc.unary_unary_rpc_method_handler(charge)})
    with ThreadPoolExecutor(1) as threads, ExitStack() as cleanup:
        server = grpc.server(threads, [handler])
        port = server.add_insecure_port(f"{HOST}:0")
        server.start()
        cleanup.callback(lambda: server.stop(0).wait())
        cleanup.callback(is_over.set)
        yield port


READERS = {
    "redis": servers.read_redis_request,
    "async_redis": servers.read_redis_request,
    "asyncpg": servers.read_postgresql_request,
    "smtplib": servers.read_smtp_request,
    "asyncio": servers.read_request,
}


def error_of(client: str, behaviour: str) -> Exception:
    """Return the error that a client raises if its server fails in this way."""
    call: Callable[[Target], Any] = globals()[f"call_{client}"]
    if "grpc" in client and behaviour != "refuses":
        server = failing_grpc_server(behaviour)
    else:
        server = failing_server(behaviour, READERS.get(client, servers.read_http_request))
    connect = SHORT_TIMEOUT if behaviour == "has a full backlog" else TIMEOUT
    read = SHORT_TIMEOUT if behaviour in ("hangs", "reads nothing") else TIMEOUT
    with server as port:
        try:
            if iscoroutine(result := call(Target(port, connect, read))):
                asyncio.run(result)
        except Exception as error:
            return error
    raise AssertionError(f"{client} has raised no error")


def observe(client: str, behaviour: str) -> dict[str, Any]:
    """Return what a call's error proves, and the entries and connect functions of the table that occur in it."""
    error = error_of(client, behaviour)
    entries = []
    for cause in causes(error, include_suppressed=False):
        entries += [entry.name for entry in KNOWN_ERRORS if entry.name in class_names(cause) and entry.meets_condition(cause)]
        functions = {f"{frame.f_globals['__name__']}.{frame.f_code.co_name}" for frame, _ in walk_tb(cause.__traceback__)}
        entries += functions & CONNECT_FUNCTIONS
    return {"proof": proof_of(error).name, "entries": entries, "error": repr(error)}


if __name__ == "__main__":
    print(json.dumps(observe(*sys.argv[1:])))
