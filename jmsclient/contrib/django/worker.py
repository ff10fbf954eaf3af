"""Builds a worker from the `JMSCLIENT` setting and the `triggers` modules of the installed apps."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from typing import Unpack

from django.apps import apps
from django.utils.module_loading import import_string, module_has_submodule

from jmsclient import ConfigurationError, Middleware, Router, Worker
from jmsclient.contrib.django.checks import check_settings
from jmsclient.contrib.django.conf import history_alias, project_settings
from jmsclient.contrib.django.connections import ConnectionMiddleware
from jmsclient.contrib.django.database import VENDORS, DjangoDatabase, connection_for
from jmsclient.contrib.django.history import DjangoHistory
from jmsclient.contrib.django.testing import release_relay_leases, require_test_database
from jmsclient.destination import display_name
from jmsclient.events import logger_of
from jmsclient.history import DocumentHistory
from jmsclient.outbox import Outbox
from jmsclient.trigger.declaration.binding import takes_transaction
from jmsclient.worker.environment import DeclaredTrigger, WorkerEnvironment
from jmsclient.worker.run import WorkerRun
from jmsclient.worker.worker import config_of


class DjangoWorker(Worker):
    """A `Worker` that is configured by the `JMSCLIENT` setting and relays the project's outbox.

    Args:
        discover: Whether to include the `router` in each installed app's `triggers` module.

    Raises:
        ConfigurationError: The setting is invalid, or two triggers have the same name.
    """

    def __init__(self, *, discover: bool = True) -> None:
        self._project_settings = settings = project_settings()
        self._has_outbox = connection_for(settings.database).vendor in VENDORS
        self._connections = ConnectionMiddleware(self._unpinged_alias)
        super().__init__(
            settings.url,
            name=settings.namespace,
            history=settings.history,
            options=settings.options,
            middleware=[self._connections, *map(_load_middleware, settings.middleware)],
            lifespan=lambda _: self._database_resources(),
        )
        for router in _discover_routers() if discover else ():
            self.include(router)

    def _unpinged_alias(self, trigger: str) -> str | None:
        """Return the database of an atomic trigger, whose transaction replaces a stale connection as it begins.

        The ping is still needed if the project's code may query first: in middleware, or while a batch's bodies are converted.
        """
        if (running := self.triggers.get(trigger)) is None:  # the worker is starting
            return None
        declaration = running.declaration
        has_project_middleware = any(layer is not self._connections for layer in declaration.middleware)
        begins_first = declaration.same_transaction and declaration.batch == 1 and not has_project_middleware
        return history_alias(declaration.history.display_url) if begins_first and declaration.history is not None else None

    def _new_run(self, thread: int | None, *, will_start: bool = True) -> WorkerRun:
        self._check_atomic_handlers()
        return super()._new_run(thread, will_start=will_start)

    def _check_atomic_handlers(self) -> None:
        """Refuse an atomic handler if the project's history is not in Django's database, unless its trigger names its own."""
        config = config_of(self)
        history = self._project_settings.history if config.isolated else config.settings()["history"]
        if history is None or history_alias(history) is not None:
            return
        for name, definition in config.application_registry.definitions.items():
            if "history" not in definition.settings and takes_transaction(definition.function):
                raise ConfigurationError(
                    f"trigger {display_name(name)!r} takes a HistoryTransaction, but the history is a URL, so the ORM's writes "
                    "would be outside that transaction; remove JMSCLIENT['HISTORY'], or give the trigger history=\"django:\""
                )

    def _relays_outbox(self) -> bool:
        # Under the `jms` fixture the worker always relays, because a test has no separate relay process.
        return self._has_outbox and (self._project_settings.relay or config_of(self).isolated)

    @contextmanager
    def _database_resources(self) -> Iterator[None]:
        """Open the outbox while the worker runs, and leave no connection open afterwards."""
        for problem in check_settings():  # Run the system checks here, because Django itself runs them only under manage.py.
            if not problem.is_silenced():
                logger_of("django").warning("%s: %s. %s", problem.id, problem.msg, problem.hint or "")
        with self._connections.around_run(), ExitStack() as stack:
            config = config_of(self)
            if self._relays_outbox():
                config.outbox = Outbox(stack.enter_context(DjangoHistory(self._project_settings.database, namespace=self.name)))
                stack.callback(setattr, config, "outbox", None)
            yield

    @contextmanager
    def _isolated(self, **environment: Unpack[WorkerEnvironment]) -> Iterator[tuple[DeclaredTrigger, ...]]:
        """Keep the history and the outbox in the test database while the `jms` fixture runs this worker."""
        history_for = environment["history_for"]

        def test_history(history: str | DocumentHistory, namespace: str) -> DocumentHistory:
            if (alias := history_alias(history)) is None:
                return history_for(history, namespace)
            require_test_database(alias)
            return history_for(history, namespace, DjangoDatabase(alias))

        if self._has_outbox:
            require_test_database(self._project_settings.database)
            release_relay_leases(self._project_settings.database)
        environment["history_for"] = test_history
        with super()._isolated(**environment) as triggers:
            yield triggers


def _discover_routers() -> list[Router]:
    """Return the `router` of each app's `triggers` module.

    A module without a router is skipped, because it may define database triggers instead.
    """
    routers = []
    for app in apps.get_app_configs():
        if module_has_submodule(app.module, "triggers"):
            names = vars(import_module(f"{app.name}.triggers"))
            if isinstance(names.get("router"), Router):
                routers.append(names["router"])
            elif any(isinstance(value, Router | Worker) for value in names.values()):
                raise ConfigurationError(f"{app.name}.triggers has no `router`: declare its triggers on `router = Router()`")
    return list(dict.fromkeys(routers))


def _load_middleware(path: str) -> Middleware:
    try:
        imported = import_string(str(path))
    except ImportError as error:
        raise ConfigurationError(f"JMSCLIENT['MIDDLEWARE']: cannot import {path!r} ({error}); expected a dotted path") from error
    middleware: Middleware = imported() if callable(imported) else imported
    return middleware
