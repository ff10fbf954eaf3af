"""Derives problems from the overview's data, each with a description and a suggested action (OP-9).

The functions perform no I/O. The web page and `jmsclient top` display the texts unchanged.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Literal

from jmsclient.operations.console.destinations import PAUSE_KINDS
from jmsclient.operations.console.replicas import NO_REPLICA
from jmsclient.operations.console.text import Json, as_text, pluralize, short_name

SLOW_RUN_FACTOR = 3
"""A handler run is reported as slow when it takes this many times its trigger's 99th percentile duration."""
SUSPICIOUS_DUPLICATE_SHARE = 0.95
"""A trigger is reported if it skipped at least this share of its recent messages as duplicates."""
MAX_OUTBOX_AGE = 60.0
MIN_GROWING_DEPTH = 100
"""The minimum number of waiting messages for a queue to be reported as growing."""
_LEVEL_NAMES = {"wrong": "error", "look": "warning"}
_HEALTH_TITLES = {
    "history": "is waiting for its history",
    "send": "cannot send",
    "retry": "is waiting for retries",
    "outbox": "cannot read its outbox",
    "relay": "cannot send its outbox messages",
    "unsubscribed": "has lost a consumer",
    "unreceivable": "cannot receive",
}
MAX_UNKNOWN_NAMES = 3


@dataclass(frozen=True, slots=True)
class Problem:
    """A problem to display in the overview. The field names are JSON keys.

    Args:
        key: An identifier that stays the same while the problem lasts.
        level: "wrong" for an error, or "look" for a warning.
        title: A short summary.
        text: The explanation and advice.
        label: The label of the problem's button.
        go: The path of the view that the button opens.
        act: The action that the button performs.
        about: The key of the table row to mark.
        since: The start time, if it is known.
        source: The data that shows the problem. Its absence means that it is resolved only if `checked_sources` lists this.
    """

    key: str
    level: Literal["wrong", "look"]
    title: str
    text: str
    label: str | None = None
    go: tuple[str, ...] | None = None
    act: Json | None = None
    about: str | None = None
    since: float | None = None
    source: str | None = None


def find_problems(overview: Json, destinations: list[Json]) -> list[Problem]:
    """Return all problems, errors first. `destinations` holds the rows of all sampled destinations."""
    problems = [*_server_problems(overview), *_from("workers", _worker_problems(overview))]
    health = _health_problems(overview)
    suspended = [
        trigger["key"] for trigger in overview["triggers"] if trigger["reason"] in ("history_unavailable", "history_emptied")
    ]
    outages = {key: health.pop(f"health:history:{key}", None) for key in suspended}  # each is shown as its suspension's cause
    problems += _from("triggers", health.values())
    for trigger in overview["triggers"]:
        sources = [item for item in destinations if item["name"] in trigger["destinations"]]
        problems += _from("triggers", _state_problems(trigger, outages.get(trigger["key"])))
        problems += _from("triggers", _long_run_problems(trigger, sources, overview["at"]))
        problems += _from("triggers", _duplicate_problems(trigger))
    problems += _from("triggers", _loss_problems(overview["triggers"]))
    problems += _in_doubt_problems(overview)
    problems += _dead_letter_problems(overview)
    problems += _from("outbox", _outbox_problems(overview)) if "outbox" in overview else ()
    for destination in sorted(destinations, key=lambda item: (item["role"] == "other", item["name"])):
        problems += _from(f"destination:{destination['key']}", _destination_problems(destination))
    if overview["history"]["error"]:  # one row stands for the outage and its consequences
        problems = [problem for problem in problems if problem.source != "history"]
    return sorted(problems, key=lambda item: item.level != "wrong")


def checked_sources(overview: Json, destinations: list[Json]) -> list[str]:
    """Return the sources that were read completely, so that `find_problems` has found all their problems."""
    has_workers = not overview["workers_error"]
    has_triggers = has_workers and {worker["state"] for worker in overview["workers"]} - {"dead"} == {"alive"}
    sources = {
        "workers": has_workers,
        "triggers": has_triggers,
        "connections": has_triggers and not overview["destinations"]["error"],
        "history": has_workers and not overview["history"]["error"],
        "outbox": not overview["outbox"]["error"],
        "in_doubt": overview["counts"]["in_doubt"] is not None and not overview["history"].get("in_doubt_unread"),
        "dead_letter": overview["counts"]["dead_letter"] is not None,
    }
    for destination in destinations:
        is_known = None not in (destination["messages_current"], *destination["subscriptions"].values())
        sources[f"destination:{destination['key']}"] = is_known
        sources[f"trend:{destination['key']}"] = is_known and _has_trend(destination["chart"]) and not _hides_growth(destination)
    return [source for source, is_checked in sources.items() if is_checked]


def unknown_parts(overview: Json, destinations: list[Json]) -> list[str]:
    """Return a phrase for each part of the deployment that the console cannot see, and that may therefore hide a problem."""
    parts = [] if overview["dead_letters_exact"] else ["the number of dead letters"]
    depths = sorted(row["name"] for row in destinations if row["role"] == "consumed" and row["messages_current"] is None)
    if depths:
        parts.append(f"the full backlog of {_names_or_count(depths, 'destination')}")
    if unread := overview["history"].get("in_doubt_unread"):
        parts.append(f"whether {pluralize(unread, 'newer parked message needs', 'newer parked messages need')} a person")
    return parts


def headline_of(overview: Json, problems: list[Problem]) -> tuple[str, str]:
    """Return the overview's headline and summary line."""
    levels: Counter[str] = Counter(item.level for item in problems)
    alive = sum(item["state"] == "alive" for item in overview["workers"])
    rates = [item["rate"] for item in overview["triggers"] if item["rate"] is not None]
    summary = f"{pluralize(alive, 'worker')} running." if alive else "No workers found."
    if round(sum(rates)):
        summary = f"{pluralize(alive, 'worker is', 'workers are')} handling {pluralize(round(sum(rates)), 'message')} per second."
    shares = overview["dead_letters_by_owner"]
    if shares and shares["others"] and not shares["own"] + shares["unread"]:  # no problem mentions them
        summary += f" Other services have {pluralize(shares['others'], 'dead letter')}."
    if rerunning := overview["history"].get("rerunning"):
        summary += f" {pluralize(rerunning, 'parked message runs', 'parked messages run')} again without a decision."
    if followers := overview["history"].get("followers"):
        summary += f" {pluralize(followers, 'message waits', 'messages wait')} behind a parked one."
    counts = [pluralize(levels[level], noun) for level, noun in _LEVEL_NAMES.items() if levels[level]]
    if unknown := overview["unknown"]:
        return ", ".join(counts) or "No known problems", f"{summary} Unknown: {'; '.join(unknown)}."
    return ", ".join(counts) or "All is well", summary


def _from(source: str, problems: Iterable[Problem]) -> list[Problem]:
    return [replace(problem, source=problem.source or source) for problem in problems]


def _server_problems(overview: Json) -> Iterator[Problem]:
    if error := overview["destinations"]["error"]:
        yield Problem("broker", "wrong", "The broker is not responding", f"{error}. Processing resumes when it recovers.")
    if error := overview["history"]["error"]:
        yield Problem(
            "history", "wrong", "The history is not responding", f"{error}. Triggers that need it resume when it recovers."
        )
    elif error := overview["workers_error"]:
        no_workers = not any(worker["state"] == "alive" for worker in overview["workers"])
        text = f"{error[0].upper()}{error[1:]}."
        yield Problem("unseen", "wrong" if no_workers else "look", "The worker list is incomplete", text, source="workers")


def _worker_problems(overview: Json) -> Iterator[Problem]:
    workers = overview["workers"]
    if not overview["workers_error"] and not any(worker["state"] == "alive" for worker in workers):
        yield Problem("nobody", "wrong", "No worker is running", "Messages wait until one is started.")
    for worker in workers:
        if worker["state"] == "silent":
            text = "It is stuck, was killed, or cannot reach the history. Its messages are redelivered when it disconnects."
            text += _possible_loss([worker])
            yield Problem(
                f"silent:{worker['key']}", "wrong", f"Worker {worker['name']} is not responding", text, since=worker["heard"]
            )
        elif worker["state"] == "alive" and not worker["connected"] and not overview["destinations"]["error"]:
            title = f"Worker {worker['name']} has lost the broker"
            yield Problem(f"link:{worker['key']}", "wrong", title, "It reconnects automatically.", source="connections")
    if dead := [worker for worker in workers if worker["state"] == "dead"]:
        last = max(dead, key=lambda worker: worker["heard"])
        text = f"The last was {last['name']}. A dead worker's unacknowledged messages are redelivered.{_possible_loss(dead)}"
        yield Problem("died", "look", f"{pluralize(len(dead), 'worker')} died in the last ten minutes", text, since=last["heard"])


def _possible_loss(workers: list[Json]) -> str:
    taken = sum(worker["taken"] for worker in workers)
    return f" Possibly lost: {pluralize(taken, 'read-ahead message')}, buffered at the last heartbeat." if taken else ""


def _health_problems(overview: Json) -> dict[str, Problem]:
    """Return the problems for which the workers' health checks fail. A problem of several workers is listed once."""
    problems: dict[str, Problem] = {}
    for worker in (row for row in overview["workers"] if row["state"] == "alive"):
        for item in worker["problems"]:
            trigger = item["trigger"]
            cause = as_text(" ".join(str(item["cause"]).split())).rstrip(".")
            key = f"health:{item['kind']}:{trigger or cause}"
            title = f"{short_name(trigger) or 'A worker'} {_HEALTH_TITLES.get(item['kind'], 'is stuck')}"
            since = worker["heard"] - item["seconds"] if item["seconds"] else None
            text = f"Worker {worker['name']} reports: {cause}."
            source = "history" if item["kind"] in ("history", "outbox") else None
            problem = Problem(key, "wrong", title, text, about=f"trigger:{trigger}", since=since, source=source)
            problems.setdefault(key, replace(problem, label="See which", go=("outbox",)) if item["kind"] == "relay" else problem)
    return problems


def _state_problems(trigger: Json, outage: Problem | None) -> Iterator[Problem]:
    state = trigger["state"]
    reason = trigger["reason"]
    row_key = f"trigger:{trigger['key']}"
    key = f"state:{row_key}"
    resume = {"act": "resume_trigger", "on": [trigger["key"]]}
    title = f"{trigger['name']} {'has' if state == 'failed' else 'is'} {trigger['state_text']}"
    if state == "failed":
        yield Problem(key, "wrong", title, f"{reason}. Restart the worker.", about=row_key)
    elif reason == "history_unavailable":
        cause, since = (f" {outage.text}", outage.since) if outage else ("", None)
        text = f"Its history is not responding. It resumes automatically.{cause}"
        yield Problem(key, "wrong", title, text, about=row_key, since=since, source="history")
    elif reason == "history_emptied":
        yield Problem(
            key, "wrong", title, trigger.get("suspension") or "Its history was emptied.", "Resume", act=resume, about=row_key
        )
    elif reason == "retry_failure":
        explanation = trigger["suspension"] or "Fix the cause, then resume it."
        yield Problem(key, "wrong", title, f"Its messages keep failing. {explanation}", "Resume", act=resume, about=row_key)
    elif state != "enabled":
        yield Problem(key, "look", title, _describe_intake(trigger), "Resume", act=resume, about=row_key)
    elif (trigger["election"] or "").startswith(NO_REPLICA):
        text = "A standby takes over once the broker has dropped the last active replica's consumer."
        yield Problem(key, "look", f"{trigger['name']} has no active replica", text, about=row_key)


def _describe_intake(trigger: Json) -> str:
    """Return whether a trigger that is suspended or disabled in some process still receives messages."""
    if receiving := trigger["receiving"]:
        return f"It still receives messages in {_names_or_count(receiving, 'worker')}."
    if trigger["processes_enabled"]:
        return "It receives no messages until it is resumed, or a standby takes over."
    return "It receives no messages until it is resumed."


def _names_or_count(names: Collection[str], noun: str) -> str:
    return ", ".join(names) if len(names) <= MAX_UNKNOWN_NAMES else pluralize(len(names), noun)


def _long_run_problems(trigger: Json, sources: list[Json], now: float) -> Iterator[Problem]:
    runs = [run for run in trigger["long_runs"] if now - run["since"] > SLOW_RUN_FACTOR * (trigger["p99"] or 0.0)]
    if runs:
        ((location, count),) = Counter(run["where"] for run in runs).most_common(1)
        blocked = len(runs) >= trigger["concurrency"] or (trigger["running"] >= trigger["concurrency"] and trigger["rate"] == 0)
        title = "processing is stuck" if blocked else f"{pluralize(len(runs), 'handler is', 'handlers are')} unusually slow"
        text = f"{pluralize(count, 'handler is', 'handlers are')} still in {location}. {_backlog(trigger, sources)}"
        row_key = f"trigger:{trigger['key']}"
        title = f"{trigger['name']}: {title}"
        level: Literal["wrong", "look"] = "wrong" if blocked else "look"
        yield Problem(
            f"long:{row_key}", level, title, text, "Show handlers", ("now", row_key), about=row_key, since=runs[0]["since"]
        )


def _backlog(trigger: Json, sources: list[Json]) -> str:
    waiting = trigger["kept"] + trigger["taken"] + sum(row["messages_current"] or row["messages_at_least"] or 0 for row in sources)
    if sources and all(row["messages_current"] is not None for row in sources):
        return f"{pluralize(waiting, 'message')} waiting."
    return f"At least {pluralize(waiting, 'message')} waiting." if waiting else "The backlog is unknown."


def _duplicate_problems(trigger: Json) -> Iterator[Problem]:
    duplicates, finished = trigger["sample"]["duplicates"], trigger["sample"]["finished"]
    if finished and duplicates / finished >= SUSPICIOUS_DUPLICATE_SHARE:
        row_key = f"trigger:{trigger['key']}"
        title = f"{trigger['name']} skipped {duplicates:,} of {finished:,} recent messages as duplicates"
        text = "Unless they were sent or delivered again, different messages share an id. Check id_from or the uuid property."
        yield Problem(f"duplicates:{row_key}", "look", title, text, "Details", ("now", row_key), about=row_key)


def _loss_problems(triggers: list[Json]) -> Iterator[Problem]:
    if losses := {trigger["name"]: at for trigger in triggers if (at := trigger["history_lost_at"])}:
        names = _names_or_count(losses, "trigger")
        text = (
            f"Parked and outbox messages of {names} may be gone, and a message that is sent again may run twice. "
            "This lasts until history_ttl has passed. If nothing is missing, end it with jmsclient history trust."
        )
        yield Problem("history_lost", "wrong", "The history may have lost data", text, since=max(losses.values()))


def _in_doubt_problems(overview: Json) -> Iterator[Problem]:
    history = overview["history"]
    if overview["counts"]["in_doubt"] and (count := history["needing_person"]):
        title = f"{pluralize(count, 'message is', 'messages are')} In Doubt"
        text = "Processing may be incomplete. A copy is kept until you decide."
        if names := [row["name"] for row in history["parked"] if row["needing_person"]]:
            text = f"Parked by {_names_or_count(names, 'trigger')}. {text}"
        if history["in_doubt_unread"]:
            title = f"At least {title}"
        elif not history["in_doubt_exact"]:
            title = f"About {title}"
        since = history["in_doubt_since"]
        yield Problem("in_doubt", "wrong", title, text, "Decide", ("in-doubt",), since=since, source="in_doubt")


def _dead_letter_problems(overview: Json) -> Iterator[Problem]:
    """Report the dead letters that may be this service's. Those of other services alone are no problem."""
    shares = overview["dead_letters_by_owner"]
    if shares and (count := shares["own"] or shares["unread"]):
        title = ("" if overview["dead_letters_exact"] else "At least ") + pluralize(count, "dead letter")
        if shares["unread"]:
            title += f", and {shares['unread']:,} not read yet" if shares["own"] else ", not read yet"
        text = "Failed messages are kept until you retry or drop them."
        if top_reason := shares["commonest_reason"]:
            text = f"The most common reason is {top_reason['error']}" + (
                f" in {top_reason['trigger']}." if top_reason["trigger"] else "."
            )
        if shares["unread"]:
            text += " Unread ones may belong to other services."
        if shares["others"]:
            text += f" Other services have {shares['others']:,} more."
        yield Problem("dead", "look", title, text, "See why", ("dead-letters",), since=shares["since"], source="dead_letter")
    elif shares is None and (sent := sum(trigger["dead_lettered"] for trigger in overview["triggers"])):
        title = f"{pluralize(sent, 'dead letter')} since the workers started"
        text = "It is unknown how many of them remain."
        yield Problem("dead", "look", title, text, "See why", ("dead-letters",), source="dead_letter")


def _outbox_problems(overview: Json) -> Iterator[Problem]:
    items = overview["outbox"]["items"]
    if error := overview["outbox"]["error"]:
        yield Problem("outbox", "wrong", "The outbox cannot be read", f"{error}.", source="history")
    if refused := sum(backlog["refused"] for backlog in items):
        title = f"The broker refused {pluralize(refused, 'outbox message')}"
        held = sum(backlog["held"] for backlog in items)
        text = "Refused messages are kept until you retry or drop them."
        text += f" {pluralize(held, 'later message is', 'later messages are')} held behind them." if held else ""
        since = min(filter(None, (backlog.get("refused_since") for backlog in items)), default=None)
        yield Problem("outbox:refused", "wrong", title, text, "See why", ("outbox",), since=since)
    stranded = {
        ",".join([backlog["trigger"], *backlog["brokers"]]): backlog["stranded"] for backlog in items if backlog.get("stranded")
    }
    for key, text in stranded.items():
        yield Problem(f"outbox:stranded:{key}", "wrong", "No worker sends these outbox messages", f"The {text}.")
    if (age := max((backlog["age"] for backlog in items if not backlog.get("stranded")), default=0.0)) > MAX_OUTBOX_AGE:
        text = "Check that a relay runs and that the destination accepts messages."
        title = "Outbox messages have waited over a minute"
        yield Problem("outbox:late", "look", title, text, "See which", ("outbox",), since=overview["at"] - age)


def _destination_problems(destination: Json) -> Iterator[Problem]:
    name = destination["name"]
    row_key = f"destination:{destination['key']}"
    waiting = pluralize(destination["messages_current"] or 0, "message waiting", "messages waiting")
    for kind in PAUSE_KINDS:
        if destination[f"{kind}_paused"]:
            resume = {"act": f"resume_{kind}", "on": [destination["key"]]}
            yield Problem(
                f"{kind}:{row_key}", "look", f"{name}: {kind} is paused", f"{waiting}.", "Resume", act=resume, about=row_key
            )
    if destination["blocked_senders"]:
        text = f"{pluralize(destination['blocked_senders'], 'sender is', 'senders are')} blocked."
        yield Problem(f"full:{row_key}", "wrong", f"{name} is full", text, "Details", ("now", row_key), about=row_key)
    if destination["role"] != "errors" and not _hides_growth(destination) and _is_growing(destination["chart"]):
        text = f"{waiting}, and " + (
            "there are no consumers." if destination["consumers_current"] == 0 else "consumers are falling behind."
        )
        title = f"{name} is growing"
        source = f"trend:{destination['key']}"
        yield Problem(f"grows:{row_key}", "look", title, text, "Details", ("now", row_key), about=row_key, source=source)


def _hides_growth(destination: Json) -> bool:
    """Return whether another problem of the destination is reported instead of its growth."""
    return bool(destination["blocked_senders"] or destination["consumption_paused"])


def _has_trend(chart: Json | None) -> bool:
    return chart is not None and None not in chart["waiting"][-5:]


def _is_growing(chart: Json | None) -> bool:
    """Return whether the queue depth rose across the last four complete points of the chart, and has not dropped back since."""
    if chart is None or not _has_trend(chart):
        return False
    *points, current_depth = chart["waiting"][-5:]
    return current_depth >= max(MIN_GROWING_DEPTH, points[-2]) and all(before < after for before, after in pairwise(points))
