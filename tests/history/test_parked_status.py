"""A parked message has one status, which follows from what a listing says of it."""

import pytest

from jmsclient.history import ParkedMessage
from jmsclient.history.parked_status import UNTAKEN_AGE, ParkedStatus, is_undecided, status_of

pytestmark = pytest.mark.rule("TR-34")
LATE = UNTAKEN_AGE + 1


@pytest.mark.parametrize(
    ("reason", "fields", "status", "undecided"),
    [
        ("timeout", {}, ParkedStatus.UNDECIDED, True),
        ("behind", {}, ParkedStatus.BEHIND, True),
        ("timeout", {"decision": "new", "decided": UNTAKEN_AGE}, ParkedStatus.DECIDED, False),
        ("behind", {"decision": "new"}, ParkedStatus.DECIDED, False),
        ("timeout", {"decision": "duplicate", "decided": LATE}, ParkedStatus.UNTAKEN, False),
        ("timeout", {"decision": "new", "decided": LATE, "abandoned": True}, ParkedStatus.ABANDONED, True),
        ("behind", {"decision": "new", "abandoned": True}, ParkedStatus.ABANDONED, True),
        ("", {"decision": "join", "decided": LATE}, ParkedStatus.JOINING, False),
    ],
)
def test_parked_message_has_one_status(reason, fields, status, undecided):
    stored = {"trigger": "t", "id": "1", "source": "uuid", "delivery_count": 1, "copies": 0, "owner": None, "attempt": 1}
    parked = ParkedMessage(**stored, reason=reason, age=2 * LATE, envelope=b"", **fields)
    assert (status_of(parked), is_undecided(parked)) == (status, undecided)
