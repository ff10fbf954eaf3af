"""Which failure properties a forward keeps."""

import pytest

from jmsclient.message.copy_rules import kept_by_forward
from jmsclient.message.dead_letter import ORIGINAL_DESTINATION


@pytest.mark.parametrize(
    ("origin", "sent_to", "is_kept"),
    [
        ("queue:///tags", "queue:///tags", False),
        ("queue:///queue://tags", "queue:///tags", False),
        ("queue:///queue://tags", "queue:///DLQ", True),
    ],
)
def test_requeued_message_loses_its_failure_properties_in_either_spelling_of_its_queue(origin, sent_to, is_kept):
    assert bool(kept_by_forward({ORIGINAL_DESTINATION: origin}, "ID:1", sent_to)) == is_kept
