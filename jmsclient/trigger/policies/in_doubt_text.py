"""Builds the log line of an In Doubt message: its cause, what happens to it, and the command that resolves it."""

from __future__ import annotations

from contextlib import suppress

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError, printable
from jmsclient.history.contract import DocumentHistory
from jmsclient.history.registry import without_secrets
from jmsclient.settings import read_settings
from jmsclient.system.shell import command_line, quote_argument
from jmsclient.transport.redaction import HIDDEN

_CAUSES = {
    "abandoned": "its worker stopped mid-handler, so it may be partly processed",
    "redelivered": "it was delivered before and may have been processed",
    "history_lost": "it was delivered before, and the history may have lost its entry",
    "history_unavailable": "the history is unavailable",
    "resolver": "the resolver could not decide",
    "resolver_failed": "the resolver failed",
    "resolver_timed_out": "the resolver timed out",
    "timeout": "its handler timed out and is still running",
    "id_reused": "an earlier message had the same id and a different body",
    "in_progress": "another delivery of it is being handled",
    "send_in_doubt": "its handler ran, but the broker did not confirm its outgoing messages",
    "not_committed": "its transaction was not confirmed, and the broker cannot redeliver a message that was read ahead",
    "unknown_version": "its history entry has an unknown format",
    "join_expired": "its join set was not complete in time",
    "join_taken": "its join set already has a message from this destination",
}


def describe(reason: str, policy: str) -> str:
    """Return the part of the log line that follows the message id: the reason, its explanation and the policy."""
    return f"is In Doubt ({reason}): {_CAUSES.get(reason, 'it may have been processed')}. Policy: {policy}."


def instructions(history: DocumentHistory, trigger: str, parked_id: str | None, reason: str) -> str:
    """Return instructions for resolving a parked message. The id is quoted for the shell, because any sender can choose it."""
    url = history.display_url or "URL"
    options = {"trigger": display_name(trigger), "namespace": history.namespace, "history": url}
    is_complete = url != "URL" and HIDDEN not in url
    note = "" if is_complete else " (add the history's credentials)"
    if not is_complete and _is_configured(url):
        note = " in the worker's environment"
        del options["history"]
    arguments = [f"--{name} {quote_argument(value, name.upper())}" for name, value in options.items()]
    if parked_id is None:  # a message without an id gets one only when it is parked
        verb, decide_command = "list", "decide ID"
    else:
        verb, decide_command = "show", "decide"
        quoted_id = quote_argument(printable(parked_id), "ID")  # the command accepts the escaped form of an id
        arguments = [*arguments, "--", quoted_id] if parked_id.startswith("-") else [quoted_id, *arguments]
    command = command_line(f"in-doubt {verb} {' '.join(arguments)}")
    resend_hint = f"`{decide_command} --send-again` to resend, " if reason == "send_in_doubt" else ""
    choices = f"{resend_hint}`{decide_command} --new` to run it, or `{decide_command} --duplicate` if it was done"
    return f"Run `{command}`{note}, then replace `{verb}` with {choices}."


def _is_configured(display_url: str) -> bool:
    """Return whether the environment or the settings file names this history, so that a command finds it without `--history`."""
    with suppress(ConfigurationError):
        return without_secrets(read_settings()["history"] or "") == display_url
    return False
