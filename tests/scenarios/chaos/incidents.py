"""The routine incidents that the guide's service undergoes, and what they may leave for a person.

Each incident begins as soon as the service works again, so it also meets the parked messages and followers of the earlier ones.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.scenarios.chaos.carrier import Behaviour
from tests.scenarios.chaos.parcel_service import AFTER, CLIENT_TIMEOUT, TRIGGER_TIMEOUT, Account, ParcelService
from tests.support.brokers.launching import NotAvailable, need
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs
from tests.support.servers.redis import RedisServer

CLIENTS, HISTORIES = ("amqp", "artemis"), ("redis", "postgresql")
STANDSTILL = 1.5 * TRIGGER_TIMEOUT
"""The seconds of a freeze and of the history's outage: more than the trigger's `timeout`, and less than `after`."""
CARRIER_OUTAGE = 8.0
RESUMES, MAX_LEFT_WITHOUT_LOOKUP = 10, 30
CUSTOMERS_PER_WAVE = 16
SLOW = Behaviour(answers_after=CLIENT_TIMEOUT / 2)

Wave = list[str]


def kill(service: ParcelService, wave: Wave) -> None:
    victim = service.active()
    with _during_calls(service, wave, Behaviour(answers_after=CLIENT_TIMEOUT / 2, drops_half=True)):
        service.kill_and_replace(victim)


def freeze(service: ParcelService, wave: Wave) -> None:
    victim = service.active()
    with _during_calls(service, wave, SLOW):
        victim.process.send_signal(signal.SIGSTOP)
    time.sleep(STANDSTILL)
    victim.process.send_signal(signal.SIGCONT)


def lose_history(service: ParcelService, wave: Wave) -> None:
    with _during_calls(service, wave, SLOW):
        service.proxy.swallow("from the broker", "from the client")
    time.sleep(STANDSTILL)
    service.proxy.heal()


def restart_history(service: ParcelService, wave: Wave) -> None:
    server = service.history_server
    with _during_calls(service, wave, SLOW):
        if isinstance(server, RedisServer):
            server.restart()
        else:
            server.crash_and_restart()


def fail_carrier(behaviour: Behaviour, service: ParcelService, wave: Wave) -> None:
    with _during_calls(service, wave, behaviour):
        time.sleep(CARRIER_OUTAGE)


@contextmanager
def _during_calls(service: ParcelService, wave: Wave, behaviour: Behaviour) -> Iterator[None]:
    """Send the wave, and enter the block once the carrier has several requests under that behaviour."""
    with service.carrier.behaving(behaviour):
        service.send(wave)
        service.wait(lambda: service.carrier.requests >= 4, "the carrier gets no requests")
        yield


# The restart comes early, because each message that a restarted Redis may have forgotten then waits twice for `after`.
INCIDENTS = (
    partial(fail_carrier, Behaviour(fails=True, drops_half=True, fails_lookups=True, green_checks=0)),
    restart_history,
    kill,
    freeze,
    partial(fail_carrier, Behaviour(answers_after=2 * CLIENT_TIMEOUT, drops_half=True, fails_lookups=True)),
    lose_history,
    partial(fail_carrier, Behaviour(fails=True, lateness=0.7 * AFTER)),
    kill,
    partial(fail_carrier, Behaviour(fails=True, lateness=0.2 * AFTER, lag=0.5 * AFTER)),
)


def undergo_incidents(service: ParcelService) -> None:
    """Give each incident a wave of two shipments per customer. Half of its customers were also in the previous wave."""
    for number, incident in enumerate(INCIDENTS):
        first = number * CUSTOMERS_PER_WAVE // 2
        incident(service, [f"customer-{first + offset}" for offset in range(CUSTOMERS_PER_WAVE)] * 2)
        service.wait_for_work()
    service.wait_until_shipped()
    service.wait(lambda: not service.parked(), "messages stay parked")


def resume_in_vain(service: ParcelService) -> None:
    """Let every call fail behind a status page that is green for ten checks, with a backlog of many customers."""
    carrier = service.carrier
    with carrier.behaving(Behaviour(fails=True, drops_half=True, green_checks=RESUMES)):
        service.send([f"customer-{number}" for number in range(100)] * 2)
        service.wait(lambda: carrier.health_checks >= RESUMES + 4, "the trigger does not resume ten times")
    service.wait(lambda: service.unshipped() == service.parked().keys(), "the other customers' shipments are stuck")
    in_doubt = sum(reason != "behind" for reason in service.parked().values())
    service.wait(lambda: service.gauge() == in_doubt, f"the gauge does not show the {in_doubt} messages that need a person")


@dataclass(frozen=True)
class ServiceScene:
    play: Callable[[ParcelService], None]
    has_lookup: bool
    max_left_for_a_person: int

    def accepts(self, account: Account) -> bool:
        needing_person = max(account.left_for_a_person, account.gauge)
        return account.is_safe and needing_person <= self.max_left_for_a_person and account.parked > 0 and account.followers > 0


SERVICE_SCENES = {
    "incidents": ServiceScene(undergo_incidents, has_lookup=True, max_left_for_a_person=0),
    "no-lookup": ServiceScene(resume_in_vain, has_lookup=False, max_left_for_a_person=MAX_LEFT_WITHOUT_LOOKUP),
}


def client_urls(artemis) -> dict[str, str]:
    """Return the URL of an `ArtemisCore` for each of `CLIENTS`."""
    return {"amqp": artemis.administrator_url, "artemis": artemis.url}


def run_service_scene(name: str, client: str, history: str, urls: dict[str, str], folder: Path) -> Account:
    """Play a scene with a history server of its own. Several scenes can share the broker. Raises NotAvailable."""
    scene = SERVICE_SCENES[name]
    folder.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        server = _start_history(history, folder)
        stack.callback(server.stop)
        service = stack.enter_context(ParcelService(folder, urls[client], urls["amqp"], server, has_lookup=scene.has_lookup))
        scene.play(service)
        return service.finish()


def _start_history(kind: str, folder: Path) -> RedisServer | PostgresqlServer:
    if kind == "redis":
        return RedisServer(folder, program=need("redis-server"))
    if (programs := postgresql_programs()) is None:
        raise NotAvailable("PostgreSQL is not installed")
    return PostgresqlServer(programs)
