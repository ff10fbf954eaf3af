"""Imports the worker that a `MODULE:WORKER` argument names, and explains how to fix a failure."""

from __future__ import annotations

import ast
import importlib
import inspect
import os
import sys
import sysconfig
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any, cast

from jmsclient.errors import ConfigurationError, JmsClientError
from jmsclient.worker import Worker


def load_worker(address: str, app_dir: str) -> Worker:
    """Import `MODULE` from `app_dir` or `sys.path`, and return its attribute `WORKER`, which may be a dotted path.

    If the attribute is a factory function, return its result. `WORKER` may end with literal arguments, as in `create('eu')`.
    A JmsClientError that the module or the factory raises propagates unchanged.

    Raises:
        ConfigurationError: The module or the worker does not exist, or the import or the factory fails.
    """
    name, colon, path = address.partition(":")
    if not colon or not name or not path:
        raise ConfigurationError(f"{address!r}: expected MODULE:WORKER, such as app:worker for `worker = Worker(…)` in app.py")
    path, parenthesis, call = path.partition("(")
    arguments, keywords = _parse_arguments(address, call) if parenthesis else ([], {})
    if not os.path.isdir(app_dir):
        raise ConfigurationError(f"--app-dir {app_dir!r}: there is no such folder; give the one that {name}.py is in")
    target: object = _import(name, app_dir)
    module = target
    for part in path.split("."):
        try:
            target = getattr(target, part)
        except AttributeError:
            raise ConfigurationError(f"{address!r}: module {name!r} has no {path!r}; {_describe_workers(module)}") from None
    if _is_factory(target):
        return _call_factory(address, cast("Callable[..., object]", target), arguments, keywords, module)
    if parenthesis and isinstance(target, Worker):
        raise ConfigurationError(f"{address!r}: {path} is a Worker and not a function; remove the parentheses")
    if not isinstance(target, Worker):
        raise ConfigurationError(
            f"{address!r} is a {type(target).__name__}, expected a jmsclient.Worker; {_describe_workers(module)}"
        )
    return target


def _parse_arguments(address: str, call: str) -> tuple[list[Any], dict[str, Any]]:
    """Parse the text after a factory's opening parenthesis."""
    with suppress(SyntaxError, ValueError, TypeError):
        node = ast.parse(f"factory({call}", mode="eval").body
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and all(keyword.arg for keyword in node.keywords):
            keywords = {str(keyword.arg): ast.literal_eval(keyword.value) for keyword in node.keywords}
            return list(map(ast.literal_eval, node.args)), keywords
    raise ConfigurationError(f"{address!r}: expected a call with literal arguments, such as app:create_worker('eu', debug=True)")


def _is_factory(target: object) -> bool:
    if inspect.isclass(target):
        return issubclass(target, Worker) and target is not Worker
    return callable(target) and not isinstance(target, Worker)


def _call_factory(
    address: str, factory: Callable[..., object], arguments: list[Any], keywords: dict[str, Any], module: object
) -> Worker:
    expected = "expected a jmsclient.Worker, or a plain function that returns one"
    if inspect.iscoroutinefunction(factory):
        raise ConfigurationError(f"{address!r} is an async function, {expected}; {_describe_workers(module)}")
    try:
        with suppress(ValueError):  # some functions written in C have no signature
            inspect.signature(factory, follow_wrapped=False).bind(*arguments, **keywords)
    except TypeError as error:
        raise ConfigurationError(
            f"{address!r} is a function, {expected}, and it cannot be called: {error}; {_describe_workers(module)}"
        ) from None
    try:
        worker = factory(*arguments, **keywords)
    except JmsClientError:
        raise
    except Exception as error:
        raise ConfigurationError(f"the factory {address!r} failed: {_describe_error(error)}") from error
    if not isinstance(worker, Worker):
        raise ConfigurationError(f"the factory {address!r} returned a {type(worker).__name__}; it must return a jmsclient.Worker")
    return worker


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
    return f"module {name!r} cannot be imported: {_describe_error(error)}"


def _describe_error(error: Exception) -> str:
    """Return a message with the error and the line of application code that caused it."""
    if isinstance(error, SyntaxError):
        return f"{error.msg} ({error.filename}, line {error.lineno})"
    frames = traceback.extract_tb(error.__traceback__)
    library_prefixes = (
        "<",
        *(sysconfig.get_path(kind) for kind in ("stdlib", "purelib", "platlib")),
        str(Path(__file__).parents[1]) + os.sep,
    )
    source = next((frame for frame in reversed(frames) if not frame.filename.startswith(library_prefixes)), frames[-1])
    return f"{type(error).__name__}: {error} ({source.filename}, line {source.lineno})"


def _describe_workers(module: object) -> str:
    names = [name for name, value in vars(module).items() if isinstance(value, Worker)]
    return f"its workers: {', '.join(names)}" if names else "there is no Worker in it: add `worker = Worker(…)`"
