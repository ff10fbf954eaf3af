"""Marks messages that have to share a commit. Artemis learns an `_AMQ_DUPL_ID` at the commit, and drops it in any later one."""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.message.content import PlainContent


class GroupedContent(PlainContent):
    """An outgoing message that shares a commit with the adjacent messages of the same `commit_group`, unless that is None."""

    __slots__ = ("commit_group",)

    def __init__(self, content: PlainContent, group: str | None) -> None:
        for name in PlainContent.__slots__:
            setattr(self, name, getattr(content, name))
        self.commit_group = group


def commit_group(content: object) -> str | None:
    """Return the name of a message's group, or None."""
    return content.commit_group if isinstance(content, GroupedContent) else None


def group_end(messages: Sequence[PlainContent], count: int) -> int:
    """Return the least count from `count` on that divides no commit group."""
    group = commit_group(messages[count - 1])
    while group and count < len(messages) and commit_group(messages[count]) == group:
        count += 1
    return count


def divide_single_group(messages: Sequence[PlainContent]) -> None:
    """Let the messages of a failed attempt go out in parts, if they are one commit group."""
    for content in messages if group_end(messages, 1) == len(messages) else ():
        if isinstance(content, GroupedContent):
            content.commit_group = None
