"""The keys that identify messages in console URLs. They refer to no server state, so links survive a restart."""

from __future__ import annotations

import hashlib
from typing import NamedTuple
from urllib.parse import quote, unquote

from jmsclient.errors import ConfigurationError

MAX_LISTED_KEYS = 5000
"""The maximum length of each list of keys in a response."""


def digest(value: object) -> str:
    """Return a short name for a value, which is the same in every process."""
    return hashlib.blake2b(ascii(value).encode(), digest_size=8).hexdigest()


class MessageKey(NamedTuple):
    """Identifies a message in the console.

    `id` is the message's id in the history. `part` distinguishes messages with the same id. For a parked message, `part` is the
    source of the id, such as `uuid`. For a dead letter, it is a digest of the failure, and for a refused outbox message a
    digest of its position.
    """

    kind: str
    id: str
    trigger: str = ""
    part: str = ""

    def __str__(self) -> str:
        return ":".join(quote(part, safe="", errors="surrogatepass") for part in self)

    @classmethod
    def parse(cls, text: str) -> MessageKey:
        """Parse the string form of a key. Raises ConfigurationError if it is invalid."""
        try:
            return cls(*(unquote(part, errors="surrogatepass") for part in text.split(":")))
        except (TypeError, ValueError):
            raise ConfigurationError("invalid message link; search for the message by its id") from None
