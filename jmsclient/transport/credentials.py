"""Fetches the current password before each connection attempt, so that every backend sees a plain string."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.concurrency.daemon import call_on_daemon
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import ConfigurationError, RequestTimeoutError
from jmsclient.events import frames_of
from jmsclient.settings import LayeredSettings, SettingsSource
from jmsclient.transport.contract import Endpoint


@dataclass(frozen=True, slots=True)
class PasswordFile:
    """A password function that reads a file."""

    path: Path

    def __call__(self) -> str:
        return str(LayeredSettings(SettingsSource({"password_file": self.path}, str))["password"])


def check_text(description: str, text: object) -> None:
    """Raise ConfigurationError if a text cannot be encoded. The error does not show the text, because it may be a secret."""
    if isinstance(text, str) and any(0xD800 <= ord(char) <= 0xDFFF for char in text):
        raise ConfigurationError(f"{description} is not valid Unicode: it has a lone surrogate; check the encoding of its source")


def with_current_password(endpoint: Endpoint, deadline: float | None) -> Endpoint:
    """Call the endpoint's password function, if it has one. Raises ConfigurationError or RequestTimeoutError."""
    function = endpoint.password_function
    if function is None:
        return endpoint
    # Use a separate thread, so that a secret store that hangs cannot block further reconnect attempts.
    result: SignalSafeFuture[str] = SignalSafeFuture(SYSTEM_CLOCK)
    call_on_daemon("jmsclient-password", lambda: _call(function), result.set_result, result.fail)
    if not result.wait_until(SYSTEM_CLOCK.deadline(endpoint.clock.remaining(deadline))):
        raise RequestTimeoutError(f"the password function for {endpoint} did not return within request_timeout")
    return replace(endpoint, password=result.wait(None))


@contextmanager
def explaining_password(endpoint: Endpoint) -> Iterator[None]:
    """Add a hint to a refused login if the password has white space at an end. It is not stripped, because it may be meant."""
    try:
        yield
    except ConfigurationError as error:
        password = endpoint.password or ""
        if password != password.strip() and "password" in str(error):
            raise ConfigurationError(f"{error}; the password starts or ends with white space, so check its file") from error
        raise


def _call(function: Callable[[], object]) -> str:
    try:
        password = function()
    except ConfigurationError:
        raise
    except (Exception, SystemExit) as error:  # omit the error's text, because it may contain a secret
        raise ConfigurationError(f"the password function raised {type(error).__name__} at {frames_of(error)[-1]}") from error
    if inspect.iscoroutine(password):
        password.close()
        raise ConfigurationError("the password function is async; pass a plain function, which may block")
    if not isinstance(password, str) or not password:
        actual = "an empty string" if password == "" else type(password).__name__
        raise ConfigurationError(f"the password function returned {actual}; it must return the password as a str")
    check_text("the password", password)
    return password
