"""The read ahead of IBM's own client, which only a destination with `persistence=NON` turns on."""

import threading
from dataclasses import replace

from jmsclient import ReadAheadClosePolicy, TriggerOptions
from jmsclient.destination import Persistence
from tests.acceptance.catalogue import scene
from tests.acceptance.scenes.read_ahead import filled_source
from tests.acceptance.stage import TIMEOUT, TRIGGER, NotApplicable, expect, numbers, wait_until

PRICES = numbers(100)
WINDOW = 10


@scene
def stop_accounts_for_the_buffer_of_ibms_client(stage):
    """Each message runs, is reported as discarded, or stays on the queue. jmsclient's small buffer leaves most in the client's."""
    if "IBM" not in stage.connection.metadata.provider_name:
        raise NotApplicable("IBM MQ")
    for policy in (ReadAheadClosePolicy.DELIVER_ALL, ReadAheadClosePolicy.DELIVER_CURRENT):
        runs, discarded = stop_during_the_first_call(stage, policy)
        left = [message.text for message in stage.drain(stage.source)]
        expect(f"runs under {policy.name}", runs, PRICES[: len(runs)])
        expect(f"messages left under {policy.name}", left, PRICES[len(runs) + discarded :])
        expect(f"any message discarded under {policy.name}", bool(discarded), policy is ReadAheadClosePolicy.DELIVER_CURRENT)


def stop_during_the_first_call(stage, policy):
    """Return the texts that ran, and the number of messages that the stop reports as discarded."""
    source = replace(filled_source(stage, policy, PRICES), persistence=Persistence.NON)
    runs, proceed = [], threading.Event()

    def show(price: str):
        runs.append(price)
        proceed.wait(2 * TIMEOUT)

    with stage.worker(show, source, history=None, options=TriggerOptions(read_ahead_messages=WINDOW)) as worker:
        try:
            wait_until(lambda: runs and worker.triggers[TRIGGER].buffer["fetched"] >= WINDOW, TIMEOUT, message="No read ahead.")
            worker.request_stop()
        finally:
            proceed.set()
        (report,) = worker.stop().triggers
    return runs, report.discarded
