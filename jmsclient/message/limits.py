"""The error for a message that would take too much memory or time to read."""

from jmsclient.errors import MessageFormatError

SIZE_ADVICE = "send it in smaller parts, or take it as bytes and any key from a property"


class MessageLimitError(MessageFormatError):
    """A body or a key exceeds a limit on its size or depth."""
