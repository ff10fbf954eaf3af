"""Runs two chained triggers through cluster failures, and the guide's service through routine incidents."""

import argparse
import logging
import multiprocessing
import shutil
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from itertools import product
from pathlib import Path

from tests.scenarios.chaos.incidents import CLIENTS, HISTORIES, SERVICE_SCENES, client_urls, run_service_scene
from tests.scenarios.chaos.scenes import CLUSTERS, SCENES, run_scene, running
from tests.support.brokers.jms_providers import ArtemisCore
from tests.support.redis_forms import FORMS

RESUME_LIMITS = dict.fromkeys(SCENES, 5.0) | dict.fromkeys(("postgresql", "core", "openwire"), 10.0)
HEADER = "| Scene | Orders | Lost | Run twice | In Doubt | Dead-lettered | Out of order | Reassigned | Paused | Resumed after |"
SERVICE_COLUMNS = {
    "Shipments": "shipments",
    "Parked": "parked",
    "Followers": "followers",
    "Left for a person": "left_for_a_person",
    "Highest gauge": "gauge",
    "Lost": "lost",
    "Repeated": "repeated",
    "Out of order": "out_of_order",
    "Dead-lettered": "dead_lettered",
    "Sent twice": "sent_twice",
    "Seconds": "seconds",
}


def main() -> int:
    groups = {**SCENES, "service": SERVICE_SCENES}
    names = [f"{group}:{scene}" for group, scenes in groups.items() for scene in scenes]
    parser = argparse.ArgumentParser(prog="make chaos", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=[*groups, *names], default=names, help="groups or scenes to run")
    parser.add_argument("--forms", nargs="+", choices=FORMS, default=FORMS, help="forms of entries for the Redis scenes")
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS, help="URL schemes for the service")
    parser.add_argument("--histories", nargs="+", choices=HISTORIES, default=HISTORIES, help="histories for the service")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if all scenes pass")
    arguments = parser.parse_args()
    logging.disable()  # the sender's connection errors are expected
    root = Path(tempfile.mkdtemp(prefix="jmsclient-chaos-"))
    print(f"Logs: {root}", flush=True)
    chosen = {
        group: selected
        for group, scenes in groups.items()
        if (selected := [name for name in scenes if {group, f"{group}:{name}"} & set(arguments.only)])
    }
    service_scenes = chosen.pop("service", [])
    failed = _run_clusters(chosen, arguments.forms, root) if chosen else []
    if service_scenes:
        failed += _run_service(service_scenes, list(product(arguments.clients, arguments.histories)), root / "service")
    if failed:
        print(f"\nFailed: {', '.join(failed)}.")
    elif not arguments.keep:
        shutil.rmtree(root)
    return 1 if failed else 0


def _run_clusters(chosen: dict[str, list[str]], forms: list[str], root: Path) -> list[str]:
    """Print a row for each scene, and return the labels of those that failed."""
    print(f"\n{HEADER}\n{'|---' * 10}|", flush=True)
    failed = []
    for kind, names in chosen.items():
        with running(CLUSTERS[kind](root / kind)) as cluster:
            for name, form in product(names, forms if kind == "redis" else ["full"]):
                label = f"{kind}:{name}" if form == "full" else f"{kind}:{name}, {form}"
                result = run_scene(SCENES[kind][name], cluster, root / kind, workers=3, warm_up=5, form=form)
                counts = f"{result.orders:,} | {result.lost} | {result.run_twice} | {result.in_doubt} | {result.dead_lettered}"
                for swaps in (result.out_of_order, result.reassigned):
                    counts += f" | {'-' if swaps is None else swaps}"
                print(f"| {label} | {counts} | {result.paused:.1f} s | {result.resumed:.1f} s |", flush=True)
                if not result.clean or result.resumed > RESUME_LIMITS[kind]:
                    failed.append(label)
    if failed:
        print("\nExpected counts of 0, except for Reassigned, and work to resume within 5 s (PostgreSQL and Java: 10 s).")
    return failed


def _run_service(names: list[str], combinations: list[tuple[str, str]], root: Path) -> list[str]:
    """Play each scene's combinations side by side, because they mostly wait. Return the labels of those that failed."""
    print(f"\n| Scene | {' | '.join(SERVICE_COLUMNS)} |\n{'|---' * (1 + len(SERVICE_COLUMNS))}|", flush=True)
    failed = []
    (root / "artemis").mkdir(parents=True)
    pool = ProcessPoolExecutor(len(combinations), multiprocessing.get_context("spawn"))
    with running(ArtemisCore(root / "artemis")) as artemis, pool:
        for name in names:
            runs = {
                f"service:{name}, {client}, {history}": pool.submit(
                    run_service_scene, name, client, history, client_urls(artemis), root / f"{name}-{client}-{history}"
                )
                for client, history in combinations
            }
            for label, run in runs.items():
                if (error := run.exception()) is not None:
                    print(f"{label}: {type(error).__name__}: {error}", file=sys.stderr, flush=True)
                else:
                    counts = " | ".join(f"{getattr(run.result(), field):.0f}" for field in SERVICE_COLUMNS.values())
                    print(f"| {label} | {counts} |", flush=True)
                if error is not None or not SERVICE_SCENES[name].accepts(run.result()):
                    failed.append(label)
    if failed:
        print("\nExpected nothing lost, repeated, out of order or dead-lettered, and nothing for a person (no-lookup: at most 30).")
    return failed


if __name__ == "__main__":
    sys.exit(main())
