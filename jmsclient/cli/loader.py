"""Imports the worker that a `MODULE:WORKER` argument names, and explains how to fix a failure."""

from __future__ import annotations

import importlib
import os
import sys
import sysconfig
import traceback
from pathlib import Path
from types import ModuleType

from jmsclient.errors import ConfigurationError, JmsClientError
from jmsclient.worker import Worker


def load_worker(address: str, app_dir: str) -> Worker:
    """Import `MODULE` from `app_dir` or `sys.path`, and return its attribute `WORKER`, which may be a dotted path.

    A JmsClientError that the module raises during the import propagates unchanged.

    Raises:
        ConfigurationError: The module or the worker does not exist, or the import fails.
    """
    name, colon, path = address.partition(":")
    if not colon or not name or not path:
        raise ConfigurationError(f"{address!r}: expected MODULE:WORKER, such as app:worker for `worker = Worker(…)` in app.py")
    if not os.path.isdir(app_dir):
        raise ConfigurationError(f"--app-dir {app_dir!r}: there is no such folder; give the one that {name}.py is in")
    target: object = _import(name, app_dir)
    module = target
    for part in path.split("."):
        try:
            target = getattr(target, part)
        except AttributeError:
            raise ConfigurationError(f"{address!r}: module {name!r} has no {path!r}; {_describe_workers(module)}") from None
    if not isinstance(target, Worker):
        raise ConfigurationError(
            f"{address!r} is a {type(target).__name__}, expected a jmsclient.Worker; {_describe_workers(module)}"
        )
    return target


def _import(name: str, app_dir: str) -> ModuleType:
    sys.path.insert(0, os.path.abspath(app_dir))
    try:
        return importlib.import_module(name)
    except JmsClientError:
        raise
    except ModuleNotFoundError as error:
        if error.name is not None and (name == error.name or name.startswith(f"{error.name}.")):
            raise ConfigurationError(
                f"there is no module {name!r} in {os.path.abspath(app_dir)}; set --app-dir to its folder"
            ) from error
        raise ConfigurationError(_describe_import_error(name, error)) from error
    except Exception as error:
        raise ConfigurationError(_describe_import_error(name, error)) from error


def _describe_import_error(name: str, error: Exception) -> str:
    """Return a message with the error and the line of application code that caused it."""
    if isinstance(error, SyntaxError):
        return f"module {name!r} cannot be imported: {error.msg} ({error.filename}, line {error.lineno})"
    frames = traceback.extract_tb(error.__traceback__)
    library_prefixes = (
        "<",
        *(sysconfig.get_path(kind) for kind in ("stdlib", "purelib", "platlib")),
        str(Path(__file__).parents[1]) + os.sep,
    )
    source = next((frame for frame in reversed(frames) if not frame.filename.startswith(library_prefixes)), frames[-1])
    return f"module {name!r} cannot be imported: {type(error).__name__}: {error} ({source.filename}, line {source.lineno})"


def _describe_workers(module: object) -> str:
    names = [name for name, value in vars(module).items() if isinstance(value, Worker)]
    return f"its workers: {', '.join(names)}" if names else "there is no Worker in it: add `worker = Worker(…)`"
