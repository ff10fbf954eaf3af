"""Renders the overview for `jmsclient top`. All text is escaped, so that it cannot control the terminal."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from itertools import compress

from rich.console import Group, RenderableType
from rich.styled import Styled
from rich.table import Column, Table
from rich.text import Text

from jmsclient.cli.output import UNKNOWN
from jmsclient.destination import display_name
from jmsclient.errors import printable
from jmsclient.operations.console.text import Json, format_duration

SPARKLINE_BARS = "▁▂▃▄▅▆▇█"
MIN_CHART_SCALE = 60
"""The minimum message count at the top of a chart, so that the chart of a quiet queue looks flat."""
LEVELS = {"wrong": ("✖ ", "bold red"), "look": ("▲ ", "bold yellow")}
_TEXT_COLUMNS = ("10 minutes", "in-flight detail", "state", "parked messages", "replicas")
_DESTINATION_COLUMNS = {
    "destination": None,
    "10 minutes": "messages_current",
    "waiting": None,
    "in/s": "messages_received",
    "out/s": "messages_received",
    "in flight": "messages_pending",
    "in-flight detail": "messages_pending",
}
"""Each column's heading, and the statistic that it needs from the broker."""


def render_overview(overview: Json, *, stale: bool = False) -> RenderableType:
    """Render the overview. `stale` dims it and adds a warning that the console has stopped responding."""
    now = overview["at"]
    time_of_day = time.strftime("%H:%M:%S", time.localtime(overview["at"]))
    triggers = ("trigger", "state", "running", "longest", "done/s", "dups", "median", "p99", "buffered")
    parked = overview["history"].get("parked", ())
    view = Group(
        Text.assemble((printable(overview["headline"]), "bold"), (printable(f"  {overview['name']}, {time_of_day}"), "dim")),
        Text(printable(overview["summary"])),
        *(_problem_line(row, now) for row in overview["problems"]),
        _destinations_table(overview["destinations"]["items"]),
        _table(triggers, (_trigger_row(row, now) for row in overview["triggers"])),
        _table(("trigger", "parked messages"), ((row["name"], ", ".join(row["phrases"])) for row in parked)),
        _table(("trigger", "replicas"), (row for trigger in overview["triggers"] for row in _replica_rows(trigger, now))),
        _table(("worker", "state", "up", "running"), map(_worker_row, overview["workers"])),
        _table(
            ("history", "latency"), ((row["name"], format_duration(row["seconds"])) for row in overview["history"].get("items", ()))
        ),
    )
    return (
        Group(Text(f"No response since {time_of_day}. This data is out of date.", "bold red"), Styled(view, "dim"))
        if stale
        else view
    )


def _problem_line(problem: Json, now: float) -> Text:
    symbol, style = LEVELS[problem["level"]]
    age = ("" if problem["since_known"] else "at least ") + format_duration(max(1, now - problem["since"]))
    return Text.assemble(
        (symbol + printable(problem["title"]), style),
        (f" ({age}) ", "dim"),
        printable(problem["text"]),
    )


def _table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> Group:
    columns = (
        Column(
            heading, justify="left" if heading in (headings[0], *_TEXT_COLUMNS) else "right", no_wrap=heading == _TEXT_COLUMNS[0]
        )
        for heading in headings
    )
    table = Table(*columns, box=None, pad_edge=False, header_style="dim")
    for row in rows:
        table.add_row(*(Text(printable(cell)) for cell in row))
    return Group("", table) if table.rows else Group()


def _destinations_table(destinations: Sequence[Json]) -> Group:
    """Render the destinations, without the columns for which the broker has no statistic."""
    # A destination that was never used has zeros for every statistic, so only the others show what the broker reports.
    measured = [destination for destination in destinations if destination.get("exists", True)]
    shown = [
        statistic is None or not measured or any(destination[statistic] is not None for destination in measured)
        for statistic in _DESTINATION_COLUMNS.values()
    ]
    rows = (list(compress(_destination_row(destination), shown)) for destination in destinations)
    return _table(list(compress(_DESTINATION_COLUMNS, shown)), rows)


def _destination_row(destination: Json) -> list[str]:
    numbers = [_format_number(destination[name]) for name in ("messages_current", "rate_in", "rate_out", "messages_pending")]
    if lower_bound := destination.get("messages_at_least"):
        numbers[0] = f"at least {lower_bound:,}"
    kinds = ", ".join(f"{count:,} {kind.replace('_', ' ')}" for kind, count in destination["pending_by_kind"].items())
    subscriptions = ", ".join(destination["subscriptions"])
    name = display_name(destination["name"]) + (f" ({subscriptions})" if subscriptions else "")
    return [name, _sparkline(destination["chart"]["waiting"][2::3]) if destination["chart"] else "", *numbers, kinds]


def _trigger_row(trigger: Json, now: float) -> list[str]:
    longest = format_duration(now - trigger["long_runs"][0]["since"]) if trigger["long_runs"] else ""
    latencies = (UNKNOWN if trigger[name] is None else format_duration(trigger[name]) for name in ("median", "p99"))
    running = f"{trigger['running']} of {trigger['concurrency']}"
    return [
        display_name(trigger["name"]),
        (trigger.get("election") if trigger["state"] == "enabled" else None) or trigger.get("state_text") or trigger["state"],
        running,
        longest,
        _format_number(trigger["rate"]),
        _format_number(trigger["duplicates"]),
        *latencies,
        _format_number(trigger["kept"] + trigger["taken"]),
    ]


def _replica_rows(trigger: Json, now: float) -> list[tuple[str, str]]:
    lines = [f"{replica['worker']}: {replica['text']}" for replica in trigger.get("replicas", ())]
    if hand_over := trigger.get("hand_over"):
        lines.append(f"{format_duration(max(1, now - hand_over['at']))} ago, {hand_over['text']}")
    return [("" if index else display_name(trigger["name"]), line) for index, line in enumerate(lines)]


def _worker_row(worker: Json) -> list[str]:
    return [
        worker["name"],
        worker["state"],
        format_duration(worker["heard"] - worker["started"]),
        str(worker["running"]) if worker["state"] == "alive" else "",
    ]


def _sparkline(values: Sequence[float | None]) -> str:
    scale = max([MIN_CHART_SCALE, *filter(None, values)])
    return "".join(" " if value is None else SPARKLINE_BARS[round(value / scale * (len(SPARKLINE_BARS) - 1))] for value in values)


def _format_number(value: float | None) -> str:
    return UNKNOWN if value is None else f"{value:,.0f}"
