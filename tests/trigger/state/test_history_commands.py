"""Tests that a trigger's history commands have all their fields, and that batches share a template (TR-38, TR-53)."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from jmsclient.history import Claim, Complete
from jmsclient.history.commands import Command
from jmsclient.trigger.state.history_client import HistoryCommands
from jmsclient.trigger.state.work_item import WorkItem

COMMANDS = HistoryCommands(
    cast(
        Any,
        SimpleNamespace(
            options=SimpleNamespace(body_check=False),
            name="t",
            lease=5.0,
            history_ttl=50.0,
            outbox=False,
            same_transaction=False,
            has_stream_subscription=False,
        ),
    ),
    "host:1",
)


def work(count: int = 1, *, source: str = "uuid", body_hash: bytes | None = None) -> WorkItem:
    item = WorkItem(cast(Any, SimpleNamespace(delivery_count=count)), cast(Any, None), "1", source, "a")
    item.body_hash = body_hash
    return item


@pytest.mark.parametrize("body_hash", [None, b"hash"])
@pytest.mark.parametrize("flag", ["take_over", "despite_loss", "decided", None])
@pytest.mark.parametrize("count", [1, 2, -1])
def test_claim_command_has_all_fields(count: int, flag: str | None, body_hash: bytes | None) -> None:
    flags = {"take_over": False, "despite_loss": False, "decided": False} | ({flag: True} if flag else {})
    assert COMMANDS.claim(work(count, body_hash=body_hash), **flags) == Claim(
        trigger="t",
        id="1",
        source="uuid",
        token="a",
        history_ttl=50.0,
        lease=5.0,
        delivery_count=count,
        owner="host:1",
        body_hash=body_hash,
        brief=body_hash is None,
        running_ttl=30 * 86400.0,
        **flags,
    )


def test_complete_command_has_all_fields() -> None:
    expected = Complete(trigger="t", id="1", source="uuid", token="a", history_ttl=50.0, outcome="rejected")
    assert COMMANDS.complete(work(), "rejected") == expected


def test_command_batches_share_a_template_only_if_their_settings_are_equal() -> None:
    def like(*items: WorkItem, take_over: bool = False, despite_loss: bool = False) -> Command:
        batch = COMMANDS.claims(items, take_over=take_over, despite_loss=despite_loss)
        assert batch.lasting
        return batch.like

    default = like(work())
    assert like(work(), work()) is default
    others = [
        like(work(2)),
        like(work(source="JMSMessageID")),
        like(work(), take_over=True),
        like(work(), despite_loss=True),
        COMMANDS.completions([work()], "done").like,
        COMMANDS.completions([work()], "joined").like,
        COMMANDS.completions([work(source="JMSMessageID")], "done").like,
    ]
    assert len({id(command) for command in [default, *others]}) == len(others) + 1


@pytest.mark.rule("TR-39")
@pytest.mark.parametrize("count", [1, 2, -1])
def test_batched_commands_equal_individual_commands(count: int) -> None:
    items = [work(count), work(count)]
    items[1].id, items[1].token = "2", "b"
    claims = COMMANDS.claims(items, take_over=True, despite_loss=False)
    assert list(claims.commands()) == [COMMANDS.claim(item, take_over=True, despite_loss=False) for item in items]
    assert list(claims.part(1, 2).commands()) == list(claims.commands())[1:]
    completions = COMMANDS.completions(items, "done")
    assert list(completions.commands()) == [COMMANDS.complete(item, "done") for item in items]
    assert len(claims) == len(completions) == 2
