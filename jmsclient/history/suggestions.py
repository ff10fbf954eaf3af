"""Builds the commands that logs and errors suggest for a history, so that they work when pasted."""

from __future__ import annotations

import os
from functools import lru_cache

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError, printable
from jmsclient.history.document_history import DocumentHistory
from jmsclient.settings import CONFIG_VARIABLE, VARIABLES, read_settings
from jmsclient.system.shell import command_line, quote_argument
from jmsclient.urls.redaction import HIDDEN, redact


def entry_command(
    words: str, history: DocumentHistory, trigger: str, entry_id: str | None = None, *, namespace: str | None = None
) -> str:
    """Return a command about a trigger or one of its entries, in backticks, followed by what it still needs, if anything.

    The id is quoted for the shell, because any sender can choose it. `namespace` replaces the history's own.
    """
    url, note = _url_argument(history.display_url)
    arguments = ["--trigger", quote_argument(display_name(trigger), "TRIGGER")]
    arguments += ["--namespace", quote_argument(namespace or history.namespace, "NAMESPACE"), *(("--history", url) if url else ())]
    if entry_id is not None:
        quoted_id = quote_argument(printable(entry_id), "ID")  # commands accept the escaped form of an id
        arguments = [*arguments, "--", quoted_id] if entry_id.startswith("-") else [quoted_id, *arguments]
    return f"`{command_line(' '.join([words, *arguments]))}`{note}"


def outbox_command(words: str, database: DocumentHistory) -> str:
    """Return a command about the outbox in a database, in the same form as `entry_command`."""
    url, note = _url_argument(database.display_url, "database")
    arguments = ["--namespace", quote_argument(database.namespace, "NAMESPACE"), *(("--database", url) if url else ())]
    return f"`{command_line(' '.join([words, *arguments]))}`{note}"


def resume_command(history: DocumentHistory, trigger: str) -> str:
    """Return the command that ends a trigger's hold, in the same form as `entry_command`."""
    url, note = _url_argument(history.display_url)
    name = quote_argument(display_name(trigger), "TRIGGER")
    arguments = ["--namespace", quote_argument(history.namespace, "NAMESPACE"), *(("--history", url) if url else ())]
    arguments = [*arguments, "--", name] if display_name(trigger).startswith("-") else [name, *arguments]
    return f"`{command_line(' '.join(['triggers resume', *arguments]))}`{note}"


def trust_command(display_url: str | None, *, may_forget: bool = False) -> str:
    """Return the command that declares a history complete, in the same form as `entry_command`."""
    url, note = _url_argument(display_url, query="?may_forget=yes" if may_forget else "")
    return f"`{command_line(f'history trust {url}'.rstrip())}`{note}"


def _url_argument(display_url: str | None, noun: str = "history", *, query: str = "") -> tuple[str, str]:
    """Return the quoted URL for a command, and a note for the reader. The URL is empty if the command must use the settings."""
    if display_url is None:
        return "URL", f" with the {noun}'s URL"
    if _settings_add_details(display_url, os.environ.get(VARIABLES["history"], ""), os.environ.get(CONFIG_VARIABLE, "")):
        return "", " in the worker's environment"
    return quote_argument(display_url + query, "URL"), f" with the {noun}'s credentials" if HIDDEN in display_url else ""


@lru_cache(maxsize=16)  # every In Doubt message logs a command, and should not read the settings file again
def _settings_add_details(display_url: str, history_variable: str, config_variable: str) -> bool:
    """Return whether the settings name this history with credentials, or with options such as `confirm`."""
    try:
        configured = read_settings({VARIABLES["history"]: history_variable, CONFIG_VARIABLE: config_variable})["history"] or ""
    except ConfigurationError:
        return False
    return configured != display_url == redact(configured, details=False)
