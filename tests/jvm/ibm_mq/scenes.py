"""Plays the acceptance suite's scenes on the IBM MQ double, with a source that turns the client's own read ahead on."""

import jpype

from tests.acceptance.scene_process import play
from tests.acceptance.stage import Stage
from tests.acceptance.target import Target
from tests.jvm.ibm_mq.fixtures import QUICK_URL


def play_through_client_buffer(name, folder):
    """Play a scene, and check that the client's buffer has carried its messages and lost none."""
    stage = Stage(Target(url=QUICK_URL, queues=("PRICES?persistence=NON", "OUTPUT", "FAILED")), folder)
    try:
        assert play(stage, name) is None
    finally:
        stage.disconnect()
    client_buffer = jpype.JClass("ReadAheadBuffer")
    assert client_buffer.delivered.get() >= 25
    assert (client_buffer.held.get(), client_buffer.discarded.get()) == (0, 0)
