"""Exports events and the counters of a worker's triggers as OpenTelemetry metrics (TR-65).

Names follow OpenTelemetry's messaging conventions, which are still in development. Counters are read when the SDK collects them.
Attributes have low cardinality, and never contain an id or free text. Needs opentelemetry-api (extra `telemetry`). The application
chooses the SDK. See docs/howto/telemetry.md.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from urllib.parse import unquote

from opentelemetry.metrics import CallbackOptions, Meter, MeterProvider, Observation, get_meter

from jmsclient.buffer.buffer import GAUGE_NAMES
from jmsclient.destination import Destination, TemporaryQueue, TemporaryTopic
from jmsclient.events import Event, subscribe
from jmsclient.exporters.gauges import GAUGES, gauges
from jmsclient.exporters.send_metrics import SendMeter
from jmsclient.exporters.totals import (
    BUFFER_COUNTERS,
    BUFFER_DESCRIPTIONS,
    COUNTERS,
    DESCRIPTIONS,
    OUTBOX_GAUGES,
    STANDSTILL_DESCRIPTION,
    HasTriggers,
    buffers,
    outboxes,
    standstills,
    totals,
)
from jmsclient.instrumentation import instruments

BUCKETS = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)
MAX_PENDING_FAILURES = 10_000
STATUSES = ("new", "duplicate", "in_doubt")
Numbers = Mapping[str, Mapping[str, float]]
"""Metric values, keyed by trigger and then by metric name."""
SETTLED = {"acknowledged": "ack", "given_back": "release"}


class OpenTelemetryExporter:
    """Exports OpenTelemetry metrics. Thread-safe.

    The `messaging.` metrics have the attributes `messaging.destination.name` and `error.type`. Triggers add `jmsclient.trigger`,
    `jmsclient.status` and `jmsclient.outcome`. An outbox message counts as sent when it is stored. The counters
    `jmsclient.trigger.store_time` and `jmsclient.trigger.resolver_time` are in seconds.

    Args:
        system: The value of `messaging.system`, such as `activemq`.
        meter_provider: Replaces the global provider.
        worker: A worker whose trigger counters to include.
    """

    def __init__(
        self, *, system: str = "jms", meter_provider: MeterProvider | None = None, worker: HasTriggers | None = None
    ) -> None:
        meter = get_meter("jmsclient", meter_provider=meter_provider)
        self._system = system
        self._consumed = meter.create_counter(
            "messaging.client.consumed.messages", unit="{message}", description="Deliveries classified by triggers"
        )
        self._duration = meter.create_histogram(
            "messaging.process.duration",
            unit="s",
            description="Seconds from a handler's start to its completion",
            explicit_bucket_boundaries_advisory=BUCKETS,
        )
        self._sent = meter.create_counter("messaging.client.sent.messages", "{message}", "Messages that producers tried to send")
        self._send_duration = meter.create_histogram(
            "messaging.client.operation.duration", "s", "Duration of sends", explicit_bucket_boundaries_advisory=BUCKETS
        )
        self._send_meter = partial(SendMeter, self._record_send)
        self._failures: OrderedDict[tuple[object, ...], Event] = OrderedDict()
        """The `handler_failed` events of messages whose outcome is not known yet."""
        self._settled = meter.create_counter("jmsclient.settled", unit="{message}", description="Deliveries settled by triggers")
        self._warnings = meter.create_counter("jmsclient.faults", unit="{event}", description="Events of level warning and above")
        self._unsubscribe: Callable[[], None] | None = None
        if worker is not None:
            self._observe(meter, worker)

    def start(self) -> None:
        """Start recording metrics. Idempotent."""
        if self._unsubscribe is None:
            self._unsubscribe = subscribe(self)
            instruments.meters.append(self._send_meter)
            instruments.update()

    def stop(self) -> None:
        """Stop recording metrics. Idempotent."""
        unsubscribe, self._unsubscribe = self._unsubscribe, None
        if unsubscribe is not None:
            unsubscribe()
            instruments.meters.remove(self._send_meter)
            instruments.update()

    def __call__(self, event: Event) -> None:
        """Update the metrics for one event."""
        if event.level >= logging.WARNING:
            self._warnings.add(1, {"jmsclient.area": event.area, "jmsclient.event": event.name})
        trigger = event.fields.get("trigger")
        if event.area != "trigger" or trigger is None:
            return
        attributes = self._attributes(event)
        if event.name in STATUSES:
            self._consumed.add(
                1,
                {
                    **attributes,
                    "messaging.operation.name": "process",
                    "messaging.operation.type": "process",
                    "jmsclient.status": event.name,
                },
            )
        elif event.name in SETTLED:
            operation = SETTLED[event.name]
            self._settled.add(1, {**attributes, "messaging.operation.name": operation, "messaging.operation.type": "settle"})
        key = trigger, event.fields.get("message_id"), event.fields.get("id")
        if event.name == "handler_failed":
            self._failures[key] = event
            if len(self._failures) > MAX_PENDING_FAILURES:
                self._record_call(self._failures.popitem(last=False)[1], "failed")
        elif event.name in ("completed", "retrying", "parked", *SETTLED):
            self._record_call(self._failures.pop(key, event), event.fields.get("outcome", event.name))

    def _attributes(self, event: Event) -> dict[str, str]:
        attributes = {"messaging.system": self._system, "jmsclient.trigger": event.fields["trigger"]}
        if address := event.fields.get("destination"):
            attributes["messaging.destination.name"] = unquote(address.partition("?")[0].split("/", 3)[-1])
        return attributes

    def _record_call(self, event: Event, outcome: object) -> None:
        if (seconds := event.fields.get("seconds")) is not None:
            attributes = {**self._attributes(event), "messaging.operation.name": "process", "jmsclient.outcome": str(outcome)}
            if error_type := event.fields.get("error_type"):
                attributes["error.type"] = error_type
            self._duration.record(seconds, attributes)

    def _record_send(self, destination: Destination, count: int, seconds: float, error: BaseException | None) -> None:
        attributes = {"messaging.system": self._system, "messaging.operation.name": "send", "messaging.operation.type": "send"}
        # Omit the names of temporary destinations, because each would add a time series.
        if not isinstance(destination, TemporaryQueue | TemporaryTopic):
            attributes["messaging.destination.name"] = destination.name
        if error is not None:
            attributes["error.type"] = type(error).__name__
        self._sent.add(count, attributes)
        self._send_duration.record(seconds, attributes)

    def _observe(self, meter: Meter, worker: HasTriggers) -> None:
        def observe_values(read: Callable[[HasTriggers], Numbers], name: str, _: CallbackOptions) -> Iterable[Observation]:
            if self._unsubscribe is None:
                return
            for trigger, values in read(worker).items():
                if name in values:
                    yield Observation(values[name], {"messaging.system": self._system, "jmsclient.trigger": trigger})

        def observe_standstills(_: CallbackOptions) -> Iterable[Observation]:
            if self._unsubscribe is None:
                return
            for (trigger, cause), standstill in standstills(worker).items():
                attributes = {"messaging.system": self._system, "jmsclient.trigger": trigger, "jmsclient.cause": cause}
                yield Observation(0.0 if standstill is None else standstill.seconds, attributes)

        meter.create_observable_gauge("jmsclient.standstill", [observe_standstills], "s", STANDSTILL_DESCRIPTION)
        for name in COUNTERS:
            meter.create_observable_counter(
                f"jmsclient.trigger.{name}",
                callbacks=[partial(observe_values, totals, name)],
                unit="s" if name.endswith("_time") else "1",
                description=DESCRIPTIONS[name],
            )
        for name, (unit, description) in GAUGES.items():
            meter.create_observable_gauge(f"jmsclient.{name}", [partial(observe_values, gauges, name)], unit, description)
        for name, description in OUTBOX_GAUGES.items():
            unit = "s" if name == "age" else "{message}"
            meter.create_observable_gauge(f"jmsclient.outbox.{name}", [partial(observe_values, outboxes, name)], unit, description)
        for name in BUFFER_COUNTERS:
            metric = f"jmsclient.buffer.{name}"
            callbacks = [partial(observe_values, buffers, name)]
            unit = "By" if name.endswith("_bytes") else "1"
            description = BUFFER_DESCRIPTIONS[name]
            if name in GAUGE_NAMES:
                meter.create_observable_gauge(metric, callbacks=callbacks, unit=unit, description=description)
            else:
                meter.create_observable_counter(metric, callbacks=callbacks, unit=unit, description=description)
