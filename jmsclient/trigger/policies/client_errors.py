"""The table of what a client's error proves about its request. It names the classes, so that no client is imported.

Python's own errors are not enough, because httpx hides them behind `from None`, and a server's early close raises none.

Rules: TR-57.11, TR-57.12.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from string import digits
from typing import Any

GATEWAY_STATUSES = (502, 504)
"""The statuses with which a gateway reports that its own request was cut or has timed out."""


class ErrorProof(Enum):
    """What an error proves about the request that has failed."""

    NOTHING_SENT = auto()
    OUTCOME_UNKNOWN = auto()
    NEITHER = auto()


NOTHING_SENT, OUTCOME_UNKNOWN, NEITHER = ErrorProof


@dataclass(frozen=True, slots=True)
class KnownClientError:
    """One entry of the table: a class of errors, and what they prove."""

    name: str
    """A name without a package applies to every client. A package's name has no final digits, so `httpx` also means httpx2."""
    proof: ErrorProof
    condition: Callable[[Any], bool] | None = None
    """Selects the errors that the entry means, if the class has several meanings."""
    wraps_attempt: bool = False
    """Whether Python's errors among the causes belong to the attempt to connect, instead of an earlier call."""

    def meets_condition(self, error: BaseException) -> bool:
        """Return whether the entry means this error of its class."""
        try:
            return self.condition is None or self.condition(error)
        except Exception:  # noqa: BLE001  # the error lacks its client's usual attributes, as `requests.HTTPError("text")` does
            return False


def _is_grpc_failure_to_connect(error: Any) -> bool:
    """Return whether gRPC has failed to connect. It uses the same code for a cut, so only the text tells them apart."""
    return bool(error.code().name == "UNAVAILABLE" and error.details().startswith("failed to connect to all addresses"))


def _is_grpc_timeout_or_cut(error: Any) -> bool:
    return error.code().name in ("DEADLINE_EXCEEDED", "UNAVAILABLE")


def _is_redis_cut(error: Any) -> bool:
    """Return whether the server has closed the connection. The same class reports a full pool and a wrong password."""
    return str(error).startswith("Connection closed by server")


KNOWN_ERRORS = (
    KnownClientError("ConnectTimeout", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("ConnectTimeoutError", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("PoolTimeout", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("aiohttp.ClientConnectorError", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("aiohttp.ConnectionTimeoutError", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("azure.ServiceRequestError", NOTHING_SENT),
    KnownClientError("botocore.EndpointConnectionError", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("grpc.RpcError", NOTHING_SENT, _is_grpc_failure_to_connect),
    KnownClientError("httpcore.ConnectError", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("httpx.ConnectError", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("psycopg.ConnectionTimeout", NOTHING_SENT, wraps_attempt=True),
    KnownClientError("DeadlineExceeded", OUTCOME_UNKNOWN),
    KnownClientError("ReadTimeout", OUTCOME_UNKNOWN),
    KnownClientError("ReadTimeoutError", OUTCOME_UNKNOWN),
    KnownClientError("WriteTimeout", OUTCOME_UNKNOWN),
    KnownClientError("aiohttp.ClientOSError", OUTCOME_UNKNOWN),
    KnownClientError("aiohttp.ClientPayloadError", OUTCOME_UNKNOWN),
    KnownClientError("aiohttp.ClientResponseError", OUTCOME_UNKNOWN, lambda error: error.status in GATEWAY_STATUSES),
    KnownClientError("aiohttp.ServerDisconnectedError", OUTCOME_UNKNOWN),
    KnownClientError("aiohttp.ServerTimeoutError", OUTCOME_UNKNOWN),
    KnownClientError("asyncio.IncompleteReadError", OUTCOME_UNKNOWN),
    KnownClientError("asyncpg.ConnectionDoesNotExistError", OUTCOME_UNKNOWN),
    KnownClientError("azure.IncompleteReadError", OUTCOME_UNKNOWN),
    KnownClientError("azure.ServiceResponseError", OUTCOME_UNKNOWN),
    KnownClientError("grpc.RpcError", OUTCOME_UNKNOWN, _is_grpc_timeout_or_cut),
    KnownClientError("http.IncompleteRead", OUTCOME_UNKNOWN),
    KnownClientError("httpcore.ReadError", OUTCOME_UNKNOWN),
    KnownClientError("httpcore.RemoteProtocolError", OUTCOME_UNKNOWN),
    KnownClientError("httpcore.TimeoutException", OUTCOME_UNKNOWN),
    KnownClientError("httpcore.WriteError", OUTCOME_UNKNOWN),
    KnownClientError("httpx.HTTPStatusError", OUTCOME_UNKNOWN, lambda error: error.response.status_code in GATEWAY_STATUSES),
    KnownClientError("httpx.ReadError", OUTCOME_UNKNOWN),
    KnownClientError("httpx.RemoteProtocolError", OUTCOME_UNKNOWN),
    KnownClientError("httpx.TimeoutException", OUTCOME_UNKNOWN),
    KnownClientError("httpx.WriteError", OUTCOME_UNKNOWN),
    KnownClientError("redis.ConnectionError", OUTCOME_UNKNOWN, _is_redis_cut),
    KnownClientError("redis.TimeoutError", OUTCOME_UNKNOWN),
    KnownClientError("requests.ChunkedEncodingError", OUTCOME_UNKNOWN),
    KnownClientError("requests.HTTPError", OUTCOME_UNKNOWN, lambda error: error.response.status_code in GATEWAY_STATUSES),
    KnownClientError("requests.Timeout", OUTCOME_UNKNOWN),
    KnownClientError("smtplib.SMTPServerDisconnected", OUTCOME_UNKNOWN),
    KnownClientError("subprocess.TimeoutExpired", OUTCOME_UNKNOWN),
    KnownClientError("urllib.HTTPError", OUTCOME_UNKNOWN, lambda error: error.code in GATEWAY_STATUSES),
    KnownClientError("urllib.ProtocolError", OUTCOME_UNKNOWN),
    KnownClientError("urllib.TimeoutError", OUTCOME_UNKNOWN),
)
"""The first entry that fits decides, because a client's class for a connect timeout often derives from that for any timeout."""

CONNECT_FUNCTIONS = frozenset({
    "asyncpg.connection.connect",
    "redis.asyncio.connection.connect_check_health",
    "redis.connection.connect_check_health",
    "socket.create_connection",
})  # fmt: skip
"""The modules and names of functions that only connect. A network error inside one proves that nothing was sent."""


def entry_of(error: BaseException) -> KnownClientError | None:
    """Return the table's entry for the error itself, without its causes."""
    names = class_names(error)
    return next((entry for entry in KNOWN_ERRORS if entry.name in names and entry.meets_condition(error)), None)


def class_names(error: BaseException) -> set[str]:
    """Return the name of each class of the error, with and without its package."""
    names = set()
    for kind in type(error).__mro__:
        package = str(kind.__module__).partition(".")[0].rstrip(digits)
        names |= {kind.__name__, f"{package}.{kind.__name__}"}
    return names
