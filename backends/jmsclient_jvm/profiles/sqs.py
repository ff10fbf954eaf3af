"""The profile for Amazon's SQS Java Messaging Library."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import jpype

from jmsclient.transport.capabilities import Capabilities
from jmsclient_jvm.profiles.base import Profile

_FACTORY = "com.amazon.sqs.javamessaging.SQSConnectionFactory"


class SqsProfile(Profile):
    """The profile for an `SQSConnectionFactory` that a Python function returns."""

    packages = (_FACTORY,)
    internal_properties = ("JMS_SQS",)
    max_properties = 6  # SQS allows ten attributes per message, and Amazon's library uses up to four
    can_wait = False  # any timeout starts a long poll of 20 seconds, which takes a message even after the call has returned
    poll_interval = 0.5

    def configure(self, factory: Any) -> None:
        # Use reflection, because the field has no getter.
        field = jpype.JClass(_FACTORY).class_.getDeclaredField("providerConfiguration")
        field.setAccessible(True)
        field.get(factory).setNumberOfMessagesToPrefetch(0)

    def prefetches(self, factory: Any) -> bool:
        return False

    def capabilities(self, detected: Capabilities) -> Capabilities:
        return replace(detected, browse=False, selectors=False, priorities=False, topics=False, durable_subscriptions=False)
