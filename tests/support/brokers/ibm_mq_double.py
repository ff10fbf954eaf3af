"""Builds the test double for IBM MQ. `java/ibm_mq/IbmMqDouble.java` documents its options and which parts are IBM's code."""

from __future__ import annotations

from pathlib import Path

from tests.support.brokers.jms_providers import ARTEMIS_SELECTOR, IBM_MQ_CLIENT, build, fetch

URL = "ibmmq://app@unused.invalid/QM1?channel=APP.SVRCONN&factory=IbmMqDouble"
"""The double's URL, which needs `classpath()` in CLASSPATH. The queues are in the connecting process, so the host is never
contacted.
"""


def classpath() -> str:
    """Return the double's classpath. Raises NotAvailable."""
    jars = [fetch(IBM_MQ_CLIENT), fetch(ARTEMIS_SELECTOR)]
    libraries = [str(jar) for folder in jars for jar in sorted(folder.glob("*.jar"))]
    return ":".join([str(build(Path(__file__).with_name("java") / "ibm_mq", libraries)), *libraries])
