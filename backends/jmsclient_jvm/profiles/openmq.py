"""The profile for Eclipse OpenMQ, the broker of GlassFish and Payara."""

from __future__ import annotations

import re
from typing import Any

from jmsclient.errors import InvalidDestinationError, JmsClientError
from jmsclient.transport.brokers.misread_selectors import OPENMQ, SelectorDialect
from jmsclient_jvm.errors import describe
from jmsclient_jvm.profiles.base import FULL_PREFETCH, PrefetchSize, Profile

_PREFETCH_PROPERTY = "imqConsumerFlowLimitPrefetch"
_DELETED = re.compile(r"SEND_REPLY.*Unknown Destination:|\[C4076\].* temporary_destination://")
"""Matches the errors for a deleted destination. C4076 names a permission, but an existing temporary destination needs none."""


class OpenMqProfile(Profile):
    """The profile for `factory=com.sun.messaging.ConnectionFactory`."""

    packages = ("com.sun.messaging.",)
    null_text = ""  # OpenMQ delivers an empty text as null
    has_binary_ids = False  # OpenMQ stores them as text, and logs a warning if it is asked for a missing one
    max_transaction_size = 100  # the default of imq.transaction.consumer.maxNumMsgs
    short_waits_keep_order = True
    new_consumer_takes_message = True
    overfetches_after_timeout = True  # otherwise a consumer sometimes keeps a message that later ones overtake

    def configure(self, factory: Any) -> None:
        if not factory.isReadOnly():
            factory.setProperty(_PREFETCH_PROPERTY, "false")
            factory.setProperty("imqReconnectEnabled", "false")

    def enable_prefetch(self, factory: Any, size: PrefetchSize) -> None:
        if not factory.isReadOnly():
            factory.setProperty(_PREFETCH_PROPERTY, "true")
            if size != FULL_PREFETCH:
                factory.setProperty("imqConsumerFlowLimit", str(size.messages))

    def selector_dialect(self, session: Any) -> SelectorDialect:
        return OPENMQ

    def error(self, exception: Any, text: str) -> JmsClientError | None:
        return InvalidDestinationError(f"{text}; check the name, or create it on the broker") if _DELETED.search(text) else None

    def is_lost_connection(self, exception: Any) -> bool:
        return "[C4062]" in describe(exception)  # the connection is closed

    def prefetches(self, factory: Any) -> bool:
        return str(factory.getProperty(_PREFETCH_PROPERTY)) != "false"
