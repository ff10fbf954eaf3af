"""Where a connection may go and how hard it tries: taking `failover:(url,url)?parameters` apart, and the pauses between tries.

Must not know how places are reached; `reconnecting.py` does. Pure: chance is handed in.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from jmsclient.clock import Clock
from jmsclient.concurrency.backoff import next_delay
from jmsclient.errors import ConfigurationError
from jmsclient.transport.contract import Endpoint
from jmsclient.url_parameters import UrlParameters

SCHEME = "failover"
ATTEMPTS = "max_reconnect_attempts"
INITIAL_DELAY = "initial_reconnect_delay"
MAX_DELAY = "max_reconnect_delay"
RECONNECT = "reconnect"
NAMES = (RECONNECT, ATTEMPTS, INITIAL_DELAY, MAX_DELAY)
MIN_STABLE_TIME = 10.0
"""Seconds that a link has to live at least for its loss to be a fault of its own."""
_LIMIT = 1e9
_AFTER_NONE = 0.1
"""Seconds of the pause that follows one of none."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ReconnectPolicy:
    """The reconnect schedule. Each attempt tries all brokers.

    The delay starts at `first` seconds and doubles up to `longest`. The defaults last about an hour, the outage that a history's
    retention covers (TR-54).
    """

    attempts: int = 720
    initial_delay: float = 0.1
    max_delay: float = 5.0

    def delays(self, chance: Callable[[], float]) -> Iterator[float]:
        """Seconds to wait before each try of one outage."""
        pauses = Backoff(self, chance)
        for _ in range(self.attempts):
            yield pauses.next()


class Backoff:
    """The delays between attempts to open one connection or receiver, over its lifetime. Each delay doubles; `chance` (0 to 1)
    spreads it over its upper half, so that clients do not all reconnect at once.

    What is lost again soon after it was opened is the same fault, and the pauses go on growing. They begin anew where it had
    lasted: for LASTED seconds, and for longer than the last pause. One thread at a time.
    """

    def __init__(self, tries: ReconnectPolicy, chance: Callable[[], float]) -> None:
        self._tries = tries
        self._chance = chance
        self._next = tries.initial_delay
        self._last = 0.0
        self._opened: float | None = None
        self._faulty = False

    def opened(self, now: float) -> None:
        """The link or receiver is open, since `now` (monotonic)."""
        self._opened = now

    def lost(self, now: float) -> bool:
        """The link or receiver is lost. True where that is a new fault; False where the last fault goes on."""
        lived = 0.0 if self._opened is None else now - self._opened
        self._opened = None
        if self._faulty and not (lived >= MIN_STABLE_TIME and lived > self._last):
            return False
        self._faulty, self._next, self._last = True, self._tries.initial_delay, 0.0
        return True

    @property
    def lasting(self) -> float:
        """Seconds after which what is open has lasted."""
        return max(MIN_STABLE_TIME, self._last)

    def next(self) -> float:
        """Seconds to wait before the next try."""
        self._last = pause = self._next * (0.5 + self._chance() / 2)
        self._next = next_delay(self._next, _AFTER_NONE, self._tries.max_delay)
        return pause


@dataclass(frozen=True, kw_only=True, slots=True)
class FailoverUrls:
    """The brokers that a connection URL names. If `tries` is None, the client does not reconnect."""

    endpoints: tuple[Endpoint, ...]
    policy: ReconnectPolicy | None

    @property
    def clock(self) -> Clock:
        return self.endpoints[0].clock

    @property
    def client_id(self) -> str | None:
        return self.endpoints[0].client_id

    @property
    def name(self) -> str:
        """What the names of threads say of the connection."""
        return self.endpoints[0].scheme if len(self.endpoints) == 1 else SCHEME

    def __str__(self) -> str:
        """The places for logs and errors: no user information."""
        texts = [str(one) for one in self.endpoints]
        return texts[0] if len(texts) == 1 else f"{SCHEME}:({','.join(texts)})"


def is_failover(url: object) -> bool:
    """Whether this is a list of URLs rather than one."""
    return isinstance(url, str) and url.strip().lower().startswith(f"{SCHEME}:")


def split_failover(url: str) -> tuple[list[str], str]:
    """The URLs and the text of the parameters behind `?`. Raises ConfigurationError, which repeats nothing of the URL: a password
    may be in it."""
    rest = url.strip()[len(SCHEME) + 1 :].removeprefix("//")
    inside, closed, query = rest.rpartition(")")
    if not rest.startswith("(") or not closed or (query and not query.startswith("?")):
        raise ConfigurationError("write a failover URL as failover:(url,url)?name=value&name=value")
    urls = [one.strip() for one in inside[1:].split(",")]
    if not all(urls):
        raise ConfigurationError("the failover URL has an empty entry: write failover:(url,url)")
    if any(is_failover(one) for one in urls):
        raise ConfigurationError("failover URLs cannot be nested: list all broker URLs in one")
    return urls, query.removeprefix("?")


def parse_reconnect_policy(parameters: Mapping[str, str], *, on: bool) -> ReconnectPolicy | None:
    """What a URL says about trying again; `on`: where it says nothing, it is tried. Raises ConfigurationError."""
    typed, default = UrlParameters(parameters), ReconnectPolicy()
    reconnects = typed.boolean(RECONNECT, default=on or any(name in parameters for name in NAMES))
    attempts = typed.integer(ATTEMPTS, default.attempts, "a whole number >= 1", lambda value: 1 <= value < _LIMIT)
    first, longest = (
        typed.number(name, seconds, "seconds, 0 or more", lambda value: 0 <= value < _LIMIT)
        for name, seconds in ((INITIAL_DELAY, default.initial_delay), (MAX_DELAY, default.max_delay))
    )
    return ReconnectPolicy(attempts=attempts, initial_delay=first, max_delay=max(first, longest)) if reconnects else None
