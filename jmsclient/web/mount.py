"""`jmsclient.console` and `jmsclient.health`: applications to mount. HTTP libraries are imported only when one is called."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from jmsclient.errors import importing_extra
from jmsclient.worker import Worker
from jmsclient.worker.worker import config_of

if TYPE_CHECKING:
    from starlette.applications import Starlette

    from jmsclient.web.console import ConsoleApplication


def console(worker: Worker, *, tokens: Mapping[str, str] | None = None, bodies: bool | None = None) -> ConsoleApplication:
    """Create the web console for a worker and all workers that share its history.

    Args:
        worker: The worker, which may start before or after this call.
        tokens: Access tokens of at least 16 characters, by user name. Default: the setting `http_tokens`. Without any, one is
            generated and printed if stderr is a terminal; otherwise all access is denied.
        bodies: Whether to show message bodies. Default: the setting `console_bodies`.

    Returns:
        An ASGI application, as in `app.mount("/jms", console(worker))`.

    Raises:
        ConfigurationError: A token is too short, or the extra `console` is not installed.
    """
    with importing_extra("console()", "console"):
        from jmsclient.operations.console.service import create_service
        from jmsclient.web.console import ConsoleApplication
        from jmsclient.web.tokens import checked_tokens, tokens_from
    access = (tokens_from(config_of(worker).settings()) if tokens is None else checked_tokens(tokens)).or_terminal_token()
    access.announce("the console", worker.name)
    return ConsoleApplication(create_service(worker, bodies=bodies), access)


def health(worker: Worker, *, tokens: Mapping[str, str] | None = None) -> Starlette:
    """Create the routes `/livez`, `/readyz` and `/metrics` of `jmsclient run --http` for a worker inside an application.

    Args:
        worker: The worker, which may start before or after this call. Liveness fails once it has ended.
        tokens: Access tokens for `/metrics` of at least 16 characters, by name. Default: the settings `metrics_tokens` and
            `http_tokens`. Without any, `/metrics` denies all access. The two probes need no token,
            but `/readyz` gives its reason only for one.

    Returns:
        An ASGI application, as in `app.mount("/health", health(worker))`.

    Raises:
        ConfigurationError: A token is too short, or the extra `console` is not installed.
    """
    with importing_extra("health()", "console"):
        from jmsclient.web.application import application
        from jmsclient.web.health_source import HostedHealthSource
        from jmsclient.web.tokens import checked_tokens, tokens_from
    if tokens is None:
        access = [tokens_from(config_of(worker).settings(), name) for name in ("metrics_tokens", "http_tokens")]
    else:
        access = [checked_tokens(tokens)]
    return application(HostedHealthSource(worker), access)
