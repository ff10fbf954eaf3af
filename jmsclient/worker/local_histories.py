"""Refuses a history in a file or in memory where a deployment would lose it, or would not share it (TR-52)."""

from __future__ import annotations

import os
from pathlib import Path

from jmsclient.errors import ConfigurationError
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.local_urls import local_address, scheme_of
from jmsclient.refusals import refuse
from jmsclient.settings import TEST_HISTORY_URL, LayeredSettings
from jmsclient.system.mounts import temporary_file_system
from jmsclient.system.shell import command_line, quote_argument
from jmsclient.transport.failover import FailoverUrls
from jmsclient.transport.registry import find_backend
from jmsclient.urls.redaction import redact

TEST_FOLDER_VARIABLE = "_JMSCLIENT_TEST_FOLDER"
"""The variable in which this project's tests name their temporary folder, whose histories nobody needs afterwards."""


def check_file_outlasts_deploy(history: DocumentHistory, urls: FailoverUrls) -> None:
    """Raise ConfigurationError if the broker's messages would outlast the history's SQLite file."""
    if history.file is None or history.may_forget or _belongs_to_test(history.file):
        return
    file_system = temporary_file_system(history.file)
    if file_system is not None and any(find_backend(endpoint.scheme).has_server for endpoint in urls.endpoints):
        raise ConfigurationError(
            f"the history's file {str(history.file)!r} is on {file_system}, so a new container or a reboot would delete its "
            "parked messages and keys; put it on a volume, or use Redis or a SQL server. To accept the risk, as in development, "
            "add ?may_forget=yes to the history's URL, or pass may_forget=True to its class"
        )


def _belongs_to_test(file: Path) -> bool:
    folder = os.environ.get(TEST_FOLDER_VARIABLE)
    return bool(folder and file.is_relative_to(folder))


def check_code_hides_no_history(url: object, environment: LayeredSettings, namespace: str) -> None:
    """Refuse a worker's `sqlite:` or `memory:` URL if the environment names another history."""
    scheme = scheme_of(url)
    if scheme not in ("sqlite", "memory") or "history" not in environment:
        return
    assert isinstance(url, str)
    deployed = environment["history"]
    if deployed == TEST_HISTORY_URL or _is_same_history(url, deployed):
        return
    remedy = "Remove history= from the code"
    if scheme == "sqlite":
        file = quote_argument(redact(url, details=False), "URL")
        listing = command_line(f"in-doubt list --namespace {quote_argument(namespace, 'NAMESPACE')} --history {file}")
        remedy = f"First settle the file's parked messages, which `{listing}` shows. Then remove history= from the code"
    refuse(
        f"the code's history={redact(url)!r} would hide the history that {environment.origin('history')} names, so other replicas "
        f"and the commands would not see its entries. {remedy}, or move it to jmsclient.toml, which the variable overrides. "
        "If the code is right, unset the variable"
    )


def _is_same_history(url: str, other: str) -> bool:
    if scheme_of(url) != scheme_of(other):
        return False
    return os.path.realpath(local_address(url).name) == os.path.realpath(local_address(other).name)
