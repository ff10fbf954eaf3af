"""Runs two chained triggers through cluster failures and prints the results as a Markdown table."""

import argparse
import logging
import shutil
import sys
import tempfile
from itertools import product
from pathlib import Path

from tests.scenarios.chaos.scenes import CLUSTERS, SCENES, run_scene, running
from tests.support.redis_forms import FORMS

RESUME_LIMITS = dict.fromkeys(SCENES, 5.0) | dict.fromkeys(("postgresql", "core", "openwire"), 10.0)
HEADER = "| Scene | Orders | Lost | Run twice | In Doubt | Dead-lettered | Out of order | Reassigned | Paused | Resumed after |"


def main() -> int:
    names = [f"{cluster}:{scene}" for cluster, scenes in SCENES.items() for scene in scenes]
    parser = argparse.ArgumentParser(prog="make chaos", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=[*SCENES, *names], default=names, help="clusters or scenes to run")
    parser.add_argument("--forms", nargs="+", choices=FORMS, default=FORMS, help="forms of entries for the Redis scenes")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if all scenes pass")
    arguments = parser.parse_args()
    logging.disable()  # the sender's connection errors are expected
    root = Path(tempfile.mkdtemp(prefix="jmsclient-chaos-"))
    print(
        f"Logs: {root}\n\n{HEADER}\n{'|---' * 10}|",
        flush=True,
    )
    failed = []
    for kind, scenes in SCENES.items():
        chosen = [name for name in scenes if {kind, f"{kind}:{name}"} & set(arguments.only)]
        if not chosen:
            continue
        with running(CLUSTERS[kind](root / kind)) as cluster:
            for name, form in product(chosen, arguments.forms if kind == "redis" else ["full"]):
                label = f"{kind}:{name}" if form == "full" else f"{kind}:{name}, {form}"
                result = run_scene(scenes[name], cluster, root / kind, workers=3, warm_up=5, form=form)
                counts = f"{result.orders:,} | {result.lost} | {result.run_twice} | {result.in_doubt} | {result.dead_lettered}"
                for swaps in (result.out_of_order, result.reassigned):
                    counts += f" | {'-' if swaps is None else swaps}"
                print(f"| {label} | {counts} | {result.paused:.1f} s | {result.resumed:.1f} s |", flush=True)
                if not result.clean or result.resumed > RESUME_LIMITS[kind]:
                    failed.append(label)
    if failed:
        print(f"\nFailed: {', '.join(failed)}.")
        print("Expected counts of 0, except for Reassigned, and work to resume within 5 s (PostgreSQL and Java: 10 s).")
    elif not arguments.keep:
        shutil.rmtree(root)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
