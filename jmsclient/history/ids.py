"""Converts message ids to the form in which every history stores them."""

from __future__ import annotations

import hashlib

MAX_ID_BYTES = 200
"""The maximum length of an id that is stored unchanged. A longer id is stored as `sha256:` and its hash (TR-32)."""
SOURCES = ("uuid", "JMSMessageID", "key")
"""The sources from which a trigger can take a message's id (TR-32)."""
HASHED_ID_LENGTH = len("sha256:") + 64
LEASE_TRIGGER = "jmsclient.leases"
"""The trigger name under which the leases of replicas are stored. Listings of triggers leave it out."""


def stored_id(id: str) -> str:  # noqa: A002  # `id` shadows a builtin, but is the standard term
    """Return the stored form of an id (TR-32). An id that is too long or not valid Unicode is hashed, so every store accepts it."""
    raw = id.encode("utf-8", "surrogatepass")
    if (
        len(raw) > MAX_ID_BYTES
        or id.startswith("sha256:")
        or (not id.isascii() and any("\ud800" <= char <= "\udfff" for char in id))
    ):
        return "sha256:" + hashlib.sha256(raw).hexdigest()
    return id


def stored_id_from_listing(id: str) -> str:  # noqa: A002
    """Return the stored form of an id that was copied from a listing, and so may be hashed already."""
    return id if len(id) == HASHED_ID_LENGTH and id.isascii() and id.startswith("sha256:") else stored_id(id)
