"""Describes one trigger's election: the role of each replica, and the latest hand-over (TR-71, OP-9)."""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.operations.console.text import Json, as_text, process_name
from jmsclient.worker.status import TriggerStatus

NO_REPLICA = "no replica"
UNKNOWN = "unknown"
ROLE_TEXTS = {"active": "active", "shared": "also consuming", "standby": "on standby", UNKNOWN: "role unknown"}

Replicas = Sequence[tuple[ProcessSnapshot, TriggerStatus]]


def election_fields(replicas: Replicas) -> Json:
    """Return the fields of a trigger's row. They are empty if its processes elect no replica."""
    if not any(status["role"] for _, status in replicas):
        return {"election": None, "replicas": [], "hand_over": None}
    rows = [_replica_row(process, status, replicas) for process, status in replicas]
    rows.sort(key=lambda row: (row["role"] != "active", row["role"] is None, row["worker"]))
    return {"election": _summary(replicas, rows), "replicas": rows, "hand_over": _latest_hand_over(replicas)}


def _replica_row(process: ProcessSnapshot, status: TriggerStatus, replicas: Replicas) -> Json:
    role = UNKNOWN if status["role"] == "active" and _is_replaced(process, replicas) else status["role"]
    words = [ROLE_TEXTS.get(role, role) if role else "", "" if status["state"] == "enabled" else status["state"]]
    return {"worker": as_text(process.name), "role": role, "text": ", ".join(filter(None, words)) or "outside the election"}


def _is_replaced(process: ProcessSnapshot, replicas: Replicas) -> bool:
    """Return whether another replica has taken over since this status. The last status of a frozen replica still says active."""
    return any(
        hand_over["previous"] == process.status["owner"] and successor.at - hand_over["seconds"] > process.at
        for successor, status in replicas
        if (hand_over := status["hand_over"])
    )


def _summary(replicas: Replicas, rows: Sequence[Json]) -> str:
    """Return the active replica and the number of the others. A standby knows best which replica still renews its lease."""
    standbys = [status for _, status in replicas if status["role"] == "standby"]
    if standbys:
        active = {process_name(owner) for status in standbys if (owner := status["active_replica"])}
    else:
        active = {row["worker"] for row in rows if row["role"] == "active"}
    shared = sum(row["role"] == "shared" for row in rows)
    others = f"{shared} also consuming" if shared and not standbys else f"{len(standbys) or 'none'} on standby"
    return as_text(f"{' and '.join(sorted(active)) or ('another replica' if shared else NO_REPLICA)} active, {others}")


def _latest_hand_over(replicas: Replicas) -> Json | None:
    hand_overs: list[Json] = []
    for process, status in replicas:
        if hand_over := status["hand_over"]:
            previous, successor = as_text(process_name(hand_over["previous"])), as_text(process.name)
            cause = "had stopped or was suspended" if hand_over["was_released"] else "had died or was not responding"
            text = f"{successor} took over from {previous}, which {cause}."
            hand_overs.append({"at": process.at - hand_over["seconds"], "from": previous, "to": successor, "text": text})
    return max(hand_overs, key=lambda hand_over: hand_over["at"], default=None)
