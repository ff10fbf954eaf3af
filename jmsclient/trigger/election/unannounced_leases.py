"""Derives the scopes of the leases that workers of 0.18.0 may hold, because those workers do not announce them."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import product

from jmsclient.history.notices import HEARTBEATS, NoticeBoard
from jmsclient.history.trigger_records import TriggerFacts
from jmsclient.trigger.election.lease_scope import LOOPBACK_HOSTS, LeaseScope, with_loopback_host


def possible_scopes(own: LeaseScope, records: Mapping[str, TriggerFacts], board: NoticeBoard) -> list[LeaseScope]:
    """Return the scopes that other workers of this source may have. Only a stored lease confirms one.

    Raises HistoryUnavailableError.
    """
    triggers = [(own.trigger, own.selector)]
    for name, facts in records.items():
        triggers += [(name, selector) for selector in recorded_selectors(facts, own.address)]
        if facts.sources == "":  # an accepted rename
            triggers.append((name, own.selector))
    server_lists = dict.fromkeys(map(tuple, [*_earlier_spellings(own.servers), *_heartbeat_servers(board)]))
    return [
        own._replace(trigger=name, selector=selector, servers=list(servers))
        for (name, selector), servers in product(dict.fromkeys(triggers), server_lists)
    ]


def recorded_selectors(facts: TriggerFacts, address: str) -> Iterator[str | None]:
    """Yield the selectors with which a trigger consumes this address, or has lately done so."""
    for sources in filter(None, [facts.sources, *facts.former_sources]):
        with suppress(ValueError, TypeError, RecursionError):
            addresses, selector, *_ = json.loads(sources)
            if address in addresses:
                yield selector and str(selector)


def _earlier_spellings(servers: list[str]) -> Iterator[list[str]]:
    """Yield the server lists that need no heartbeat, which a worker posts only after a second, if at all."""
    for part, host in product([servers, *([server] for server in servers)], LOOPBACK_HOSTS):
        yield part
        yield sorted(with_loopback_host(server, host) for server in part)


def _heartbeat_servers(board: NoticeBoard) -> Iterator[list[str]]:
    for notice in board.read(HEARTBEATS):
        with suppress(ValueError, KeyError, TypeError, RecursionError):  # a damaged notice must not keep a worker from starting
            yield list(map(str, json.loads(notice.text)["brokers"]))
