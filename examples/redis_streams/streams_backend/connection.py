"""The thread that does all I/O of one connection, so that the other classes need no locks."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any

from jmsclient import ConnectionLostError, JmsClientError, RequestTimeoutError
from jmsclient.transport.contract import TransportListener

POLL_INTERVAL = 0.02


class RedisConnection:
    """Runs jobs in order, and polls between them. It counts as alive while Redis has its subscription to the channel `name`."""

    def __init__(self, client: Any, name: str, listener: TransportListener) -> None:
        self.client, self.name, self._listener = client, name, listener
        self.polls: list[Callable[[], None]] = []
        self.is_open = True
        self._jobs: SimpleQueue[tuple[Callable[[], object], Future[object]]] = SimpleQueue()
        self._ended: Future[object] = Future()
        self._subscription = client.pubsub()
        self._subscription.subscribe(name)
        self._subscription.get_message(timeout=5)  # the confirmation
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def check(self) -> None:
        if not self.is_open:
            raise ConnectionLostError("the connection to Redis has ended")

    def post(self, job: Callable[[], object]) -> Future[object]:
        """Queue a job without waiting. A dead connection never runs it."""
        future: Future[object] = Future()
        self._jobs.put((job, future))
        return future

    def call(self, job: Callable[[], object], deadline: float | None) -> object:
        """Run a job after all earlier ones, and return its result."""
        self.check()
        if threading.current_thread() is self._thread:  # called from inside Sink.delivered
            return job()
        future = self.post(job)
        wait([future, self._ended], None if deadline is None else deadline - time.monotonic(), FIRST_COMPLETED)
        if future.done():
            return future.result()
        self.check()
        raise RequestTimeoutError("Redis did not respond in time")

    def _run(self) -> None:
        try:
            while self.is_open:
                self._step()
        except Exception as error:  # noqa: BLE001  # an unreported error would leave the worker waiting for ever
            if self.is_open:
                self.is_open = False
                self._listener.lost(ConnectionLostError(f"Redis: {error}"))
        finally:
            self._subscription.close()
            self.client.close()
            self._ended.set_result(None)

    def _step(self) -> None:
        jobs = []
        with suppress(Empty):
            jobs.append(self._jobs.get(timeout=POLL_INTERVAL))
            jobs += [self._jobs.get() for _ in range(self._jobs.qsize())]
        # redis-py reconnects silently, but other consumers may have taken this connection's messages by then.
        if not self.client.pubsub_numsub(self.name)[0][1]:
            raise ConnectionLostError("the connection was interrupted")
        for job, future in jobs:
            try:
                future.set_result(job())
            except JmsClientError as error:
                future.set_exception(error)
        for poll in list(self.polls):
            poll()
