"""Divides commands among script calls, so that no request has more arguments than ElastiCache Serverless accepts."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jmsclient.history.commands import CommandBatch

MAX_ARGUMENTS = 3999
CALL_ARGUMENTS = 13
"""The arguments that each `ScriptCall` has."""
BATCH_ARGUMENTS = 17
"""The most arguments that a batch adds beside its commands: its template, its run, and its trigger's keys."""
COMMAND_ARGUMENTS = 2
"""A command's key and token."""
ROOM = MAX_ARGUMENTS - CALL_ARGUMENTS
MAX_BATCH_SIZE = (ROOM - BATCH_ARGUMENTS) // COMMAND_ARGUMENTS


def fit_one_call(batches: Sequence[CommandBatch]) -> bool:
    return BATCH_ARGUMENTS * len(batches) + COMMAND_ARGUMENTS * sum([len(batch.ids) for batch in batches]) <= ROOM


def divide(batches: Sequence[CommandBatch]) -> Iterator[list[CommandBatch]]:
    """Yield the batches of each call, in order. A batch that is too large for one call is cut into parts."""
    call: list[CommandBatch] = []
    room = ROOM
    for batch in batches:
        for start in range(0, len(batch), MAX_BATCH_SIZE):
            part = batch.part(start, start + MAX_BATCH_SIZE)
            arguments = BATCH_ARGUMENTS + COMMAND_ARGUMENTS * len(part)
            if arguments > room:
                yield call
                call, room = [], ROOM
            call.append(part)
            room -= arguments
    yield call
