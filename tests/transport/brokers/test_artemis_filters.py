"""Pins the text of translated selectors, which durable subscriptions store."""

import pytest

from jmsclient.transport.brokers.artemis_filters import artemis_filter


@pytest.mark.parametrize(
    ("selector", "written"),
    [
        (None, ""),
        ("n = 1", "n = 1"),
        ("JMSPriority > 4 AND note = 'JMSPriority'", "AMQPriority > 4 AND note = 'JMSPriority'"),
        ("JMSDeliveryMode = 'PERSISTENT' AND kind = 'PERSISTENT'", "AMQDurable = 'DURABLE' AND kind = 'PERSISTENT'"),
        ("JMSDeliveryMode NOT IN ('NON_PERSISTENT')", "AMQDurable NOT IN ('NON_DURABLE')"),
        ("JMSMessageID = 'it''s JMSType'", "AMQUserID = 'it''s JMSType'"),
        ('"JMSTimestamp" = 1 or JMSTimestamp = 2', '"JMSTimestamp" = 1 or AMQTimestamp = 2'),
        ("JMSCorrelationID = 'c'", "JMSCorrelationID = 'c'"),
        (" JMSPriority\nBETWEEN 1 and JMSTimestamp ", " AMQPriority\nBETWEEN 1 and AMQTimestamp "),
        ("éJMSPriority = $JMSPriority + JMSXGroupSeq", "éJMSPriority = $JMSPriority + JMSXGroupSeq"),
        ("kind = 'PERSISTENT' or 'PERSISTENT' <> JMSDeliveryMode", "kind = 'PERSISTENT' or 'DURABLE' <> AMQDurable"),
        ("note LIKE 'JMSPriority%' AND unlike = 'JMSDeliveryMode'", "note LIKE 'JMSPriority%' AND unlike = 'JMSDeliveryMode'"),
        ("JMSDeliveryMode LIKE 'NON%'", "AMQDurable LIKE 'NON%'"),
        ("JMSDeliveryMode not like 'P%' OR kind LIKE 'P%'", "AMQDurable not like 'DURABLE' OR kind LIKE 'P%'"),
        ("JMSDeliveryMode LIKE '%!_P%' ESCAPE '!'", "AMQDurable LIKE 'NON_DURABLE'"),
        ("JMSDeliveryMode LIKE '%TENT'", "AMQDurable LIKE '%'"),
        ("JMSDeliveryMode LIKE 'D%'", "AMQDurable LIKE ''"),
    ],
)
def test_selector_is_translated_to_artemis_filter(selector: str | None, written: str) -> None:
    assert artemis_filter(selector) == written
