"""The parent of `jmsclient run --reload`: restarts its child gracefully when a source file changes (OP-8).

The parent never imports the application, so an import error ends only the child. Needs watchfiles.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Generator, Iterator, Mapping
from contextlib import closing, suppress
from importlib.util import cache_from_source
from pathlib import Path

from watchfiles import Change, PythonFilter, watch

from jmsclient.errors import ConfigurationError
from jmsclient.events import emit
from jmsclient.settings import settings_file
from jmsclient.supervisor.child import ChildCommand, ChildProcess
from jmsclient.worker.shutdown import GRACEFUL_STOP, Signals

POLL_MILLISECONDS = 200


class Reloader:
    """Runs a child and restarts it when a file changes. `variables` are added to each child's environment."""

    def __init__(self, command: ChildCommand, variables: Mapping[str, str]) -> None:
        self._command = command
        self._variables = variables
        self._child: ChildProcess | None = None

    def run(self, folder: Path) -> int:
        """Watch `folder` and the settings file until a signal arrives. Call this once, on the main thread.

        Returns the same exit codes as `run_with_signals`. Raises ConfigurationError if the files cannot be watched.
        """
        with Signals(self._stop) as signals, closing(_watch_changes(folder.resolve())) as changes:
            next(changes)  # start the watcher before the child, so that no change is missed
            clean = True
            while not signals.requests:
                self._child = child = ChildProcess(self._command, self._variables)
                try:
                    _wait_for_change(changes, child, signals)
                finally:
                    child.stop(max(GRACEFUL_STOP, signals.requests))
                    clean = child.join()
        return signals.exit_code(clean=clean)

    def _stop(self, requests: int) -> None:
        if self._child is not None:
            self._child.stop(requests)


def _wait_for_change(changes: Iterator[list[str]], child: ChildProcess, signals: Signals) -> None:
    reported = False
    for paths in changes:
        if signals.requests:
            return
        if paths:
            emit("worker", "reloading", f"{_display_path(paths[0])} has changed: restarting the worker", path=paths[0])
            _delete_bytecode(paths)
            return
        if child.exit_code is not None and not reported:
            reported = True
            emit(
                "worker",
                "process_ended",
                f"the worker {child.exit_description}; it starts again when a file changes",
                level=logging.ERROR,
            )


def _display_path(path: str) -> str:
    try:
        return os.path.relpath(path)
    except ValueError:  # the path is on another Windows drive
        return path


def _delete_bytecode(paths: list[str]) -> None:
    """Delete the files' cached bytecode. Python would reuse it if a file changed within a second and kept its size."""
    for path in paths:
        with suppress(OSError):
            os.unlink(cache_from_source(path))


def _watch_changes(folder: Path) -> Generator[list[str], None, None]:
    """Yield lists of changed files. While nothing changes, yield an empty list several times per second."""
    settings = (settings_file() or Path("jmsclient.toml")).resolve()
    extra_folders = [settings.parent] if settings.is_file() and not settings.is_relative_to(folder) else []
    is_source = PythonFilter()

    def is_watched(change: Change, path: str) -> bool:
        return path == str(settings) or (Path(path).is_relative_to(folder) and is_source(change, os.path.relpath(path, folder)))

    logging.getLogger("watchfiles").setLevel(logging.WARNING)
    try:
        for changed in watch(
            folder,
            *extra_folders,
            # Filter afterwards. With its own filter, `watch` does not yield while an ignored file, such as a store, keeps changing.
            watch_filter=None,
            debounce=POLL_MILLISECONDS,
            rust_timeout=POLL_MILLISECONDS,
            yield_on_timeout=True,
            ignore_permission_denied=True,
        ):
            yield sorted(path for change, path in changed if is_watched(change, path))
    except OSError as error:
        raise ConfigurationError(f"--reload: {str(folder)!r} cannot be watched: {error}") from error
