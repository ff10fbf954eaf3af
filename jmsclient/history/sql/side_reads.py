"""Finds the side reads of an exchange: the `Read` commands whose entries no other command of that exchange changes.

A side read needs no lock, and its place among the commands does not matter. Its entry is usually absent. The fast paths of a server
therefore only ask, in their own statement, whether any of these entries exists, and the entries are loaded only if one does.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar, cast

from jmsclient.history.commands import Command, Read, Reply
from jmsclient.history.sql.rows import Key

T = TypeVar("T")


class SideReads:
    """Splits an exchange into the distinct `keys` of its side reads, and the `others` among its commands."""

    __slots__ = ("_is_side_read", "keys", "others")

    def __init__(self, namespace: str, commands: Sequence[Command]) -> None:
        self.keys: list[Key] = []
        self.others = commands
        self._is_side_read: list[bool] = []
        if Read in map(type, commands):
            self._split(namespace, commands)

    def _split(self, namespace: str, commands: Sequence[Command]) -> None:
        keys = [(namespace, command.trigger, command.source, command.id) for command in commands]
        written = {key for key, command in zip(keys, commands, strict=True) if type(command) is not Read}
        self._is_side_read = [key not in written for key in keys]
        self.keys = [key for key in dict.fromkeys(keys) if key not in written]
        self.others = [command for key, command in zip(keys, commands, strict=True) if key in written]

    def merge(self, replies: list[T], *, are_absent: bool) -> list[T]:
        """Add the side reads to the replies of the `others`. Unless their entries `are_absent`, each gets None."""
        if not self.keys:
            return replies
        remaining = iter(replies)
        read_reply = cast("T", Reply(done=False) if are_absent else None)
        return [read_reply if is_side_read else next(remaining) for is_side_read in self._is_side_read]
