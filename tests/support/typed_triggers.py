"""A trigger that records its typed bodies, for tests with the `jms` fixture."""

from jmsclient import Worker


def recording_worker(hint, **settings):
    """Return a worker whose handler on the queue `in` takes this type, and the list of the bodies that it gets."""
    worker, bodies = Worker(history="memory:"), []

    @worker.trigger("in", **settings)
    def record(body: hint):
        bodies.append(body)

    return worker, bodies


def error_texts(jms):
    """Wait for the worker, and return the error text of each dead letter."""
    return [dead.properties["JMS_jmsclient_error_text"] for dead in jms.dead_letters]
