"""Runs each call of application code in its own copy of the application's context variables (TR-72)."""

from __future__ import annotations

import contextvars
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import TypeVar

A = TypeVar("A")
T = TypeVar("T")


class ApplicationContext:
    """The context variables of the moment at which this object is created. Thread-safe."""

    def __init__(self) -> None:
        self._variables = contextvars.copy_context()
        django_conf = sys.modules.get("django.conf")
        self._per_thread = threading.local() if django_conf is not None and django_conf.settings.configured else None

    def copy(self) -> contextvars.Context:
        """Return a copy of the variables."""
        return self._variables.copy()

    def isolate(self, function: Callable[[A], T]) -> Callable[[A], T]:
        """Wrap a plain function so that each call runs in a new copy of the variables."""
        copy = self._variables.copy if self._per_thread is None else self._copy_with_caches
        return lambda argument: copy().run(function, argument)

    def _copy_with_caches(self) -> contextvars.Context:
        """Return a copy that also holds the current thread's Django caches.

        Django keeps its cache clients in context variables, so each call would otherwise open new connections. Its database
        connections belong to the thread already.
        """
        assert self._per_thread is not None
        variables: contextvars.Context | None = getattr(self._per_thread, "variables", None)
        if variables is None:
            variables = self._per_thread.variables = self._variables.copy()
            variables.run(_create_django_caches)
        return variables.copy()


def _create_django_caches() -> None:
    """Create a client for each of Django's caches. A client connects at its first use."""
    caches = import_module("django.core.cache").caches
    for alias in caches:
        with suppress(Exception):  # Django raises the error again in the handler that uses this cache
            caches[alias] = caches.create_connection(alias)
