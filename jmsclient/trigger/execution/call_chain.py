"""Wraps handler calls in middleware (innermost), a Sentry scope, the log context, a copy of the context variables, the
timeout and the `DiscardGate` (outermost).

Unused layers are omitted. An async call gets its copy of the variables from its task.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from jmsclient.instrumentation import instruments
from jmsclient.transport.contract import Peer
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.execution.batch import Job
from jmsclient.trigger.execution.call_context import LogContext, TracingMiddleware
from jmsclient.trigger.execution.discard_gate import DiscardGate
from jmsclient.trigger.execution.middleware_chain import MiddlewareChain
from jmsclient.trigger.execution.timeouts import HandlerTimeout
from jmsclient.trigger.state.sentry import ContextKeeper, SentryScope, active_sentry
from jmsclient.trigger.state.stop import Stop

Execute = Callable[[Job], None]
ExecuteAsync = Callable[[Job], Awaitable[None]]


class CallChain:
    """Holds the wrapped `execute` and `execute_async`, which the handler threads and the event loop call.

    Tracing, the log context and Sentry can be switched on while a trigger runs. `tracer`, `log_context` and `sentry` are the
    settings that the chain was built for: call `rebuild` if they are no longer current.
    """

    execute: Execute
    execute_async: ExecuteAsync

    def __init__(
        self,
        declaration: Declaration,
        execute: Execute,
        execute_async: ExecuteAsync,
        *,
        peer: Callable[[], Peer],
        timeout: HandlerTimeout | None,
        stop: Stop | None,
    ) -> None:
        self._declaration = declaration
        self._innermost = execute, execute_async
        self._peer = peer
        self._timeout = timeout
        self._stop = stop
        self.rebuild()

    def rebuild(self) -> None:
        """Build `execute` and `execute_async` for the current settings."""
        self.tracer, self.log_context, self.sentry = instruments.tracer, instruments.log_context, active_sentry()
        execute, execute_async = self._innermost
        if self.sentry is not None:
            keeper = ContextKeeper(execute, execute_async)
            execute, execute_async = keeper.execute, keeper.execute_async
        tracing = () if self.tracer is None else (TracingMiddleware(self._peer),)
        if middleware := (*tracing, *self._declaration.middleware):
            chain = MiddlewareChain(self._declaration, middleware, execute, execute_async)
            execute, execute_async = chain.execute, chain.execute_async
        if self.sentry is not None:
            scope = SentryScope(self.sentry, self._declaration.name, execute, execute_async)
            execute, execute_async = scope.execute, scope.execute_async
        if self.log_context:
            context = LogContext(self._declaration.name, execute, execute_async)
            execute, execute_async = context.execute, context.execute_async
        execute = self._declaration.context.isolate(execute)
        if self._timeout is not None:
            execute, execute_async = partial(self._timeout.execute, execute), partial(self._timeout.execute_async, execute_async)
        if self._stop is not None:
            gate = DiscardGate(self._stop, execute, execute_async)
            execute, execute_async = gate.execute, gate.execute_async
        self.execute, self.execute_async = execute, execute_async
