"""The error for a message that would take too much memory or time to read."""

from jmsclient.errors import MessageFormatError


class MessageLimitError(MessageFormatError):
    """A body or a key exceeds a limit on its size or depth."""
