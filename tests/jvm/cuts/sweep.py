"""Plays the scene without a cut to learn its steps, and then once per cut, all in one JVM. The argument names one of `TRIGGERS`.

It plays a seeded sample of the cuts, or all with JMSCLIENT_TEST_FULL=1. JMSCLIENT_TEST_CUT selects those that contain its text.
"""

import logging
import os
import sys
from collections.abc import Callable
from functools import partial
from itertools import product
from random import Random

from jmsclient import connect
from jmsclient.history import open_history
from tests.jvm.cuts.networks import OpenWireRelay, StandInWire
from tests.jvm.cuts.plan import LISTENERS, SIDES, TRIGGERS, Cut
from tests.jvm.cuts.scene import Scene
from tests.support.random_cases import SHARE
from tests.support.waiting import TIMEOUT

SEED = 1
SAMPLE_SIZE = 6
ALWAYS_SAMPLED = [
    Cut(step, "before", listener)
    for step in ("work/createSession#4", "work/createSession#5", "work/ProducerInfo#2", "work/TextMessage#1")
    for listener in ("late", "never")
]
"""Cuts of a transacted trigger at which a loss looks like a session limit, so that a handler's send could fail for good."""
MAX_FAULTS = 3
"""The number of faults that ends a sweep, because a stalled worker takes long to recognise."""
SHOWN_EVENTS = 6


def learn_steps(create_scene: Callable[[Cut | None], Scene]) -> list[str]:
    """Return the steps of a second play. The first one is slow while Java loads its classes, so it has many idle polls."""
    for _ in range(2):
        scene = create_scene(None)
        scene.play()
    return scene.plan.steps


def select(cuts: list[Cut], trigger: str) -> list[Cut]:
    if text := os.environ.get("JMSCLIENT_TEST_CUT"):
        return [cut for cut in cuts if text in str(cut)]
    if SHARE == 1:
        return cuts
    # Each cut has a rank of its own, so a further poll among the steps does not change the rest of the sample.
    sample = sorted(cuts, key=lambda cut: Random(f"{SEED} {trigger} {cut}").random())[:SAMPLE_SIZE]
    if TRIGGERS[trigger].is_transacted:
        sample += ALWAYS_SAMPLED
    return [cut for cut in cuts if cut in sample]


def describe(scene: Scene, fault: Exception) -> str:
    warnings = [f"    {event.name}: {event.text[:200]}" for event in scene.events if event.level >= logging.WARNING]
    return "\n".join([f"{scene.plan.cut}: {type(fault).__name__}: {fault}", *warnings[:SHOWN_EVENTS]])


def sweep(create_scene: Callable[[Cut | None], Scene], trigger: str) -> None:
    cuts = select([Cut(*parts) for parts in product(learn_steps(create_scene), SIDES, LISTENERS)], trigger)
    faults = met_steps = 0
    for cut in cuts:
        scene = create_scene(cut)
        try:
            scene.play()
        except Exception as fault:
            print(describe(scene, fault), flush=True)
            faults += 1
        met_steps += scene.plan.has_met_step
        if faults == MAX_FAULTS:
            break
    assert not faults, f"{faults} cuts failed; name one in JMSCLIENT_TEST_CUT to repeat it"
    assert met_steps or not cuts, "no cut met its step"
    print(f"{len(cuts)} cuts passed, of which {met_steps} met their step")


def main(url: str, trigger: str) -> None:
    with connect(url) as direct, open_history("sqlite:history.db", operation_timeout=TIMEOUT) as history:
        network = OpenWireRelay(url) if url.startswith("openwire:") else StandInWire(url)
        sweep(partial(Scene, network, direct, history, TRIGGERS[trigger]), trigger)


if __name__ == "__main__":
    logging.disable()
    main(os.environ["JVM_URL"], sys.argv[1])
