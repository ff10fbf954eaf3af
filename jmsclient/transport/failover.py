"""Parses `failover:(url,url)?parameters` URLs, and calculates the delays between reconnect attempts.

This module is pure logic, so callers pass in the source of random numbers. `jmsclient.transport.reconnect` makes the connections.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

from jmsclient.clock import Clock
from jmsclient.concurrency.backoff import next_delay
from jmsclient.errors import ConfigurationError
from jmsclient.transport.contract import Endpoint
from jmsclient.urls.parameters import UrlParameters

SCHEME = "failover"
ATTEMPTS_PARAMETER = "max_reconnect_attempts"
INITIAL_DELAY_PARAMETER = "initial_reconnect_delay"
MAX_DELAY_PARAMETER = "max_reconnect_delay"
RECONNECT_PARAMETER = "reconnect"
RECONNECT_PARAMETERS = (RECONNECT_PARAMETER, ATTEMPTS_PARAMETER, INITIAL_DELAY_PARAMETER, MAX_DELAY_PARAMETER)
MIN_STABLE_TIME = 10.0
"""The minimum number of seconds that a connection must stay up for its loss to count as a new outage."""
_MAX_PARAMETER_VALUE = 1e9
_DELAY_AFTER_ZERO = 0.1
"""The delay in seconds that follows a delay of zero. It is needed because doubling zero would never increase the delay."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ReconnectPolicy:
    """The reconnect schedule. Each attempt tries all brokers.

    The delay starts at `initial_delay` seconds and doubles up to `max_delay`. With the defaults, the attempts last about an hour,
    which is the outage that a history's retention covers (TR-54).
    """

    attempts: int = 720
    initial_delay: float = 0.1
    max_delay: float = 5.0

    def delays(self, random: Callable[[], float]) -> Iterator[float]:
        """Yield the seconds to wait before each attempt of one outage."""
        backoff = Backoff(self, random)
        for _ in range(self.attempts):
            yield backoff.next()


class Backoff:
    """Calculates the delays between attempts to open one connection or receiver, over its whole lifetime. Not thread-safe.

    The delay doubles after each attempt. `random` returns a number from 0 to 1, which shortens each delay by up to half so that
    clients do not all reconnect at once.

    If the connection is lost again soon after it was opened, the outage continues and the delays keep growing. They are reset only
    if it stayed up for `MIN_STABLE_TIME` seconds and for longer than the last delay.
    """

    def __init__(self, policy: ReconnectPolicy, random: Callable[[], float]) -> None:
        self._policy = policy
        self._random = random
        self._next_delay = policy.initial_delay
        self._last_delay = 0.0
        self._opened_at: float | None = None
        self._in_outage = False

    def opened(self, now: float) -> None:
        """Record that the connection or receiver was opened at the monotonic time `now`."""
        self._opened_at = now

    def lost(self, now: float) -> bool:
        """Record a loss. Return True if it starts a new outage, or False if the previous outage continues."""
        uptime = 0.0 if self._opened_at is None else now - self._opened_at
        self._opened_at = None
        if self._in_outage and not (uptime >= MIN_STABLE_TIME and uptime > self._last_delay):
            return False
        self._in_outage, self._next_delay, self._last_delay = True, self._policy.initial_delay, 0.0
        return True

    @property
    def stable_time(self) -> float:
        """Seconds that the connection or receiver must stay open before its next loss counts as a new outage."""
        return max(MIN_STABLE_TIME, self._last_delay)

    def next(self) -> float:
        """Return the seconds to wait before the next attempt, and increase the delay."""
        self._last_delay = delay = self._next_delay * (0.5 + self._random() / 2)
        self._next_delay = next_delay(self._next_delay, _DELAY_AFTER_ZERO, self._policy.max_delay)
        return delay


@dataclass(frozen=True, kw_only=True, slots=True)
class FailoverUrls:
    """The brokers that a connection URL names. If `policy` is None, the client does not reconnect."""

    endpoints: tuple[Endpoint, ...]
    policy: ReconnectPolicy | None
    is_abandoned: Callable[[], bool] = field(default=lambda: False, compare=False, repr=False)
    """Returns whether the caller is stopping, so that a failed first connection is not worth another attempt."""

    @property
    def clock(self) -> Clock:
        return self.endpoints[0].clock

    @property
    def client_id(self) -> str | None:
        return self.endpoints[0].client_id

    @property
    def name(self) -> str:
        """The label for this connection in thread names."""
        return self.endpoints[0].scheme if len(self.endpoints) == 1 else SCHEME

    def __str__(self) -> str:
        """Return the broker URLs without credentials, for logs and errors."""
        texts = [str(endpoint) for endpoint in self.endpoints]
        return texts[0] if len(texts) == 1 else f"{SCHEME}:({','.join(texts)})"


def is_failover(url: object) -> bool:
    """Return whether `url` is a `failover:` URL."""
    return isinstance(url, str) and url.strip().lower().startswith(f"{SCHEME}:")


def split_failover(url: str) -> tuple[list[str], str]:
    """Split a failover URL into its broker URLs and its query string.

    Raises ConfigurationError, whose message does not quote the URL because it may contain a password.
    """
    rest = url.strip()[len(SCHEME) + 1 :].removeprefix("//")
    url_list, closing_bracket, query = rest.rpartition(")")
    if not rest.startswith("(") or not closing_bracket or (query and not query.startswith("?")):
        raise ConfigurationError("write a failover URL as failover:(url,url)?name=value&name=value")
    urls = [member.strip() for member in url_list[1:].split(",")]
    if not all(urls):
        raise ConfigurationError("the failover URL has an empty entry: write failover:(url,url)")
    if any(is_failover(member) for member in urls):
        raise ConfigurationError("failover URLs cannot be nested: list all broker URLs in one")
    return urls, query.removeprefix("?")


def parse_reconnect_policy(parameters: Mapping[str, str], *, enabled_by_default: bool) -> ReconnectPolicy | None:
    """Return the reconnect policy that a URL's parameters specify, or None if reconnecting is disabled.

    `enabled_by_default` applies if the URL has no reconnect parameters. Raises ConfigurationError.
    """
    url_parameters = UrlParameters(parameters)
    default = ReconnectPolicy()
    reconnects = url_parameters.boolean(
        RECONNECT_PARAMETER, default=enabled_by_default or any(name in parameters for name in RECONNECT_PARAMETERS)
    )
    attempts = url_parameters.integer(
        ATTEMPTS_PARAMETER, default.attempts, "a whole number >= 1", lambda value: 1 <= value < _MAX_PARAMETER_VALUE
    )
    initial_delay, max_delay = (
        url_parameters.number(name, seconds, "seconds, 0 or more", lambda value: 0 <= value < _MAX_PARAMETER_VALUE)
        for name, seconds in ((INITIAL_DELAY_PARAMETER, default.initial_delay), (MAX_DELAY_PARAMETER, default.max_delay))
    )
    return (
        ReconnectPolicy(attempts=attempts, initial_delay=initial_delay, max_delay=max(initial_delay, max_delay))
        if reconnects
        else None
    )
