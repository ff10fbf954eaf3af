"""Names the durable subscriptions of triggers, and protects them from being replaced.

Jakarta Messaging replaces a durable subscription that is opened with another topic or selector, and deletes its messages. A backend
that can read a subscription's definition refuses such a receiver instead. On any other backend, a trigger's name for it
includes a hash of the definition, so a changed trigger opens another subscription and leaves the old one alone. A trigger
that adopts a subscription uses its exact name, and so has only the first protection.
"""

from __future__ import annotations

import hashlib
import re

from jmsclient.destination import Destination
from jmsclient.errors import ConfigurationError
from jmsclient.system.shell import command_line, quote_argument
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.receiver import ReceiverSpec


def name_on_broker(name: str, topic: Destination, selector: str | None, capabilities: Capabilities) -> str:
    """Return the name under which the broker keeps a trigger's subscription."""
    if capabilities.verifies_subscriptions:
        return name
    definition = f"{topic.route}\n{(selector or '').strip()}".encode(errors="surrogatepass")
    return f"{name}-{hashlib.sha256(definition).hexdigest()[:8]}"


def without_suffix(name: str) -> str:
    """Return a subscription's name without the suffix that `name_on_broker` may have added."""
    return re.sub(r"-[0-9a-f]{8}\Z", "", name)


def client_id_of(name: str) -> str:
    """Return the client id that owns a trigger's unshared subscription, unless the worker has a client id of its own."""
    return f"jmsclient-{name}"


def unsubscribe_command(name: str, client_id: str | None = None) -> str:
    """Return the command that deletes a subscription, which belongs to `client_id` if that is given."""
    owner = "" if client_id is None else f" --client-id {quote_argument(client_id, 'ID')}"
    return command_line(f"subscriptions unsubscribe {quote_argument(name, 'NAME')}{owner}")


def definition_changed(spec: ReceiverSpec, existing: str, hint: str = "") -> ConfigurationError:
    """Return the error for a subscription whose `existing` definition, as text, differs from `spec`.

    `hint` is a sentence about another possible cause, which precedes the remedies.
    """
    advice = f"{hint} Otherwise use" if hint else "Use"
    requested = describe_definition(spec.destination.address, spec.selector, no_local=spec.no_local)
    is_for_trigger = spec.is_private or spec.is_adopted
    deletion = f"run: {unsubscribe_command(str(spec.name))}" if is_for_trigger else f"call session.unsubscribe({spec.name!r}) first"
    return ConfigurationError(
        f"subscription {spec.name!r} exists for {existing}, not for {requested}, and changing it would delete its waiting "
        f"messages. {advice} a new subscription name, and let the old version finish the old messages. "
        f"To delete them instead, {deletion}"
    )


def describe_definition(topic: str, selector: str | None, *, no_local: bool) -> str:
    """Return a subscription's topic, selector and `no_local` as text."""
    options = [f"selector {selector!r}"] * bool(selector) + ["no_local"] * no_local
    return f"{topic} with {' and '.join(options)}" if options else topic
