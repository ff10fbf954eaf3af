"""The profile for Eclipse OpenMQ, the broker of GlassFish and Payara."""

from __future__ import annotations

from typing import Any

from jmsclient_jvm.profiles.base import Profile

_PREFETCH_PROPERTY = "imqConsumerFlowLimitPrefetch"


class OpenMqProfile(Profile):
    """The profile for `factory=com.sun.messaging.ConnectionFactory`."""

    packages = ("com.sun.messaging.",)
    null_text = ""  # OpenMQ delivers an empty text as null
    short_waits_keep_order = True

    def configure(self, factory: Any) -> None:
        if not factory.isReadOnly():
            factory.setProperty(_PREFETCH_PROPERTY, "false")
            factory.setProperty("imqReconnectEnabled", "false")

    def enable_prefetch(self, factory: Any) -> None:
        if not factory.isReadOnly():
            factory.setProperty(_PREFETCH_PROPERTY, "true")

    def prefetches(self, factory: Any) -> bool:
        return str(factory.getProperty(_PREFETCH_PROPERTY)) != "false"
