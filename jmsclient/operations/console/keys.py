"""How the page names a message when it asks for it again. A key holds no state of the server's, so a link outlives a restart."""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import quote, unquote

from jmsclient.errors import ConfigurationError


class MessageKey(NamedTuple):
    """`id` is the message's as a history has it. `part` tells apart those with one id: of a `parked` message the source of its id,
    of a `dead` one the digest of its failure."""

    kind: str
    id: str
    trigger: str = ""
    part: str = ""

    def __str__(self) -> str:
        return ":".join(quote(part, safe="", errors="surrogatepass") for part in self)

    @classmethod
    def parse(cls, text: str) -> MessageKey:
        """Raises ConfigurationError for a text that is no key."""
        try:
            return cls(*(unquote(part, errors="surrogatepass") for part in text.split(":")))
        except (TypeError, ValueError):
            raise ConfigurationError("invalid message link; search for the message by its id") from None
