"""The broker's answers to the sends of one transaction, through Artemis's core client.

That client does not wait for a send in a transaction, and the broker fails the commit only for some kinds of refusal. With a
confirmation window, the broker answers each send, and `java/SendAnswers.java` collects the answers.

The client takes a refusal for the result of whichever request its session is waiting for. So `wait` has to precede every request.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import jpype

from jmsclient.errors import ConnectionLostError
from jmsclient_jvm.codec.writer import SentHeaders
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.errors import SendRejectedError


class RefusedSend(NamedTuple):
    """A message that the broker has refused. `exception` is the JMSException that a blocking send would have raised."""

    message_id: str
    address: str
    exception: Any


class SendAnswers:
    """Construct it before the transaction's first send, and use it on the slot's executor."""

    def __init__(self, context: JvmContext, session: Any) -> None:
        self._context = context
        self._java = jpype.JClass("jmsclient.SendAnswers")(session)
        self._last_id: str | None = None
        self._has_waited = True
        self._flushed = 0
        """The number of refusals that no later request can take for its result."""
        self._excused: set[int] = set()

    @property
    def refused(self) -> int:
        """The number of refusals so far, including the excused ones."""
        return int(self._java.refused)

    def expect(self, messages: Sequence[SentHeaders]) -> None:
        """Record messages whose `send` has returned."""
        self._last_id, self._has_waited = messages[-1].message_id, False

    def wait(self) -> None:
        """Wait until every send has its answer. If one has none in time, end the connection, so that nothing is committed."""
        context = self._context
        if not self._has_waited and context.failure is None:
            self._has_waited = True
            if not self._java.awaitAnswer(self._last_id, context.answers.milliseconds):
                context.lose(self._outage())
        if self._flushed < (refused := self.refused):
            self._flushed = refused
            # The client's network thread reports a refusal first, and then offers it to the session's request. That thread has
            # finished once it has delivered the response to another session.
            context.is_alive()

    def despite_late_refusals(self, request: Callable[[], object]) -> None:
        """Make a request, and repeat it if it took a refusal for its result. A `send` that raised may still get answers."""
        while True:
            try:
                request()
            except jpype.JException:
                if self._flushed == self.refused:
                    raise
                self.wait()
            else:
                return

    def check(self) -> None:
        """Raise the first refusal that has arrived, as a Java exception, or as SendRejectedError if its meaning is unknown."""
        for index in range(self.refused):
            if index not in self._excused:
                self._context.refusals.expect()
                raise self._exception(self._refusal(index)) from None
        if self._java.isAbandoned:
            raise self._outage()

    def excuse_last(self, kind: type[Exception]) -> Any:
        """Let the transaction commit without its last message, if that was refused with this kind of error.

        Return the message's Java exception in that case, and otherwise None.
        """
        self.wait()
        if refused := self.refused:
            refusal = self._refusal(refused - 1)
            if refusal.message_id == self._last_id and isinstance(self._context.translate(refusal.exception), kind):
                self._excused.add(refused - 1)
                return refusal.exception
        return None

    def _outage(self) -> ConnectionLostError:
        if self._java.isAbandoned:
            return ConnectionLostError(f"the connection to {self._context.endpoint} failed before a send was answered")
        return ConnectionLostError(f"{self._context.endpoint} did not answer a send")

    def _refusal(self, index: int) -> RefusedSend:
        message_id, address, exception = self._java.refusal(index)
        helper = jpype.JClass("org.apache.activemq.artemis.jms.client.JMSExceptionHelper")
        return RefusedSend(str(message_id), str(address), helper.convertFromActiveMQException(exception))

    def _exception(self, refusal: RefusedSend) -> Any:
        error = self._context.translate(refusal.exception, SendRejectedError)
        if not isinstance(error, SendRejectedError):
            return refusal.exception
        error = SendRejectedError(f"the broker rejected a message for {refusal.address!r}: {error}")
        error.message_id = refusal.message_id
        return error
