"""The process that connects to the target and runs the scenes, on the requests of a `Runner`."""

import logging
import os
import signal
import sys
import traceback
from contextlib import suppress
from multiprocessing.connection import Connection

from jmsclient import AcknowledgeMode, InvalidDestinationError, JmsClientError, events
from tests.acceptance.catalogue import all_scenes
from tests.acceptance.redelivery import measure_delay
from tests.acceptance.runner import FAILED, NOT_APPLICABLE, PASSED, Result
from tests.acceptance.stage import NotApplicable, Stage, expect


def check_history(stage):
    with stage.history() as history:
        assert history.durable, "HISTORY must survive a killed worker; give the URL of a Redis or SQL history"
    stage.parked()  # fails if the server cannot be reached


def check_empty(stage):
    """Fail if a queue has a message, and consume nothing. Return the provider's name and version."""
    for queue in stage.target.own_queues:
        if _has_message(stage.connection, queue):
            raise AssertionError(f"the queue {queue} is not empty; name empty queues that no application uses")
    metadata = stage.connection.metadata
    return f"{metadata.provider_name} {metadata.provider_version}"


def _has_message(connection, queue):
    with suppress(JmsClientError), connection.create_session() as session:  # browsing may be unsupported or forbidden
        if next(iter(session.create_browser(queue)), None) is not None:
            return True
    with connection.create_session(AcknowledgeMode.CLIENT) as session:
        return session.create_consumer(queue, prefetch=1).receive(0.5) is not None


def check_drained(stage):
    """Fail if a queue has a message left, or if it cannot be written and read."""
    stage.wait_for_returns()
    for queue in stage.target.queues:
        expect(f"messages left on {queue}", [message.properties.get("uuid") for message in stage.drain(queue)], [])
    expect("messages left on the other node", stage.stranded(), [])


def play(stage, name):
    stop_listening = events.subscribe(lambda event: event.level >= logging.WARNING and stage.events.append(event.name))
    try:
        note = all_scenes()[name](stage)
    except NotApplicable:
        stage.drain(stage.source)  # the scene may already have sent its messages
        raise
    finally:
        stop_listening()
        stage.delete_strays()
    stage.unsubscribe()
    check_drained(stage)
    stage.settle_parked()
    if stage.delay_broke_order:
        raise NotApplicable("a redelivery delay of 0 for the order; no message was lost")
    return note


def unsubscribe(stage):
    """Delete the subscriptions that failed scenes have left."""
    for record in stage.folder.parent.glob("*/subscription"):
        with suppress(InvalidDestinationError):  # the scene may have failed before it subscribed
            Stage(stage.target, record.parent).unsubscribe()
        record.unlink(missing_ok=True)


def purge(stage):
    """Empty the queues. Wait for late messages too, because the broker may still be requeueing those of a killed process."""
    if stage.other_node:
        purge(stage.other_node)
    stage.wait_for_returns()
    for queue in stage.target.own_queues:
        with stage.connection.create_session() as session:
            count = 2 if queue == stage.target.special_queues.get("waiting") else 1
            for consumer in [session.create_consumer(queue) for _ in range(count)]:
                while consumer.receive(1) is not None:
                    pass


def settle(stage):
    """Settle the messages that failed scenes have parked."""
    for record in stage.folder.parent.glob("*/unsettled"):
        Stage(stage.target, record.parent).settle_parked()


def _result_of(action, stage, arguments):
    try:
        try:
            return Result(PASSED, action(stage, *arguments) or "")
        finally:
            stage.disconnect()
    except NotApplicable as lack:
        if lack.__cause__:
            traceback.print_exception(lack.__cause__)
        return Result(NOT_APPLICABLE, f"needs {lack}")
    except Exception as error:
        traceback.print_exc()
        return Result(FAILED, str(error) if isinstance(error, AssertionError) else f"{type(error).__name__}: {error}")


def serve(pipe):
    checks = (check_history, check_empty, check_drained, measure_delay)
    actions = {action.__name__: action for action in (*checks, play, purge, settle, unsubscribe)}
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    with suppress(EOFError, OSError):
        while True:
            action, target, folder, arguments = pipe.recv()
            pipe.send(_result_of(actions[action], Stage(target, folder), arguments))
    os.kill(os.getpid(), signal.SIGKILL)  # the runner has died, and a stuck thread must not keep this process alive


if __name__ == "__main__":
    serve(Connection(int(sys.argv[1])))
