"""A fall-back whose steps both have lookups charges once and needs no person, wherever its worker crashes."""

from functools import partial
from uuid import uuid4

import psycopg
import pytest

from jmsclient import Delivery, Done, NoEffectError, NotDone, Retry, TransientError, Worker, resolved_by
from jmsclient.history import DocumentHistory
from jmsclient.history.redis.store import RedisHistory
from jmsclient.testing.fixture import jms as jms_module
from jmsclient.trigger.reruns import outlook
from tests.support.history import REDIS_FIELDS

pytestmark = [pytest.mark.rule("TR-87"), pytest.mark.slow]
AFTER = 0.01
KEY = "17"


class Shop:
    """The card is refused only at its first call, so a run that called it again after the wallet would charge twice."""

    def __init__(self):
        self.reset()

    def reset(self):
        self.charges, self.booked, self.has_refused, self.has_failed = [], set(), False, False

    def pay(self, provider) -> str:
        if provider == "card" and not self.has_refused:
            self.has_refused = True
            raise NoEffectError("busy")
        self.charges.append(provider)
        return provider

    def find(self, provider):
        return Done(provider) if provider in self.charges else NotDone()

    def book(self, provider):
        if not self.has_failed:
            self.has_failed = True
            raise TransientError("the database is restarting")
        self.booked.add(provider)

    def check(self, jms):
        assert (jms.in_doubt, jms.dead_letters) == ([], [])
        assert len(self.charges) == 1
        assert self.booked == set(self.charges)

    def worker(self, style):
        async def pay_async(provider) -> str:
            return self.pay(provider)

        async def find_async(provider):
            return self.find(provider)

        pay = resolved_by(self.find, after=AFTER)(self.pay)
        awaited_pay = resolved_by(find_async, after=AFTER)(pay_async)

        def plain(delivery: Delivery):
            try:
                provider = delivery.once("card", pay, "card")
            except NoEffectError:
                provider = delivery.once("wallet", pay, "wallet")
            self.book(provider)

        async def awaiting(delivery: Delivery):
            try:
                provider = await delivery.once("card", awaited_pay, "card")
            except NoEffectError:
                provider = await delivery.once("wallet", awaited_pay, "wallet")
            self.book(provider)

        def batch(deliveries: list[Delivery]):
            for delivery in deliveries:
                plain(delivery)

        worker = Worker(name="shop", history="sqlite:history.db")  # each scenario replaces the history
        settings = {"batch": 2} if style == "batch" else {}
        trigger = worker.trigger("orders", name="pay", id_from="body.id", retry=Retry(3, first=0.001), in_doubt="run", **settings)
        trigger({"plain": plain, "async": awaiting, "batch": batch}[style])
        return worker


def crash_on_redis(monkeypatch, url):
    """Give the crash scenarios a history in Redis. Its clock cannot be advanced, so a restart ends the lease directly."""

    class CrashingRedisHistory(RedisHistory):
        sends_ahead = False
        begin = DocumentHistory.begin

        def exchange(self, commands):
            self.before_exchange(commands)
            return super().exchange(commands)

    class RedisScenario(jms_module.CrashScenario):
        def _open_history(self, *, durable, number, database):
            self.redis = CrashingRedisHistory.from_url(url, namespace=uuid4().hex)
            self.redis.before_exchange = self._before_exchange
            self.redis.trust()
            return self.redis

        def restart(self, worker, *, after):
            client, lease = self.redis._servers._client, REDIS_FIELDS["lease"]
            for key in client.scan_iter(f"*{self.redis.namespace}*:{KEY}", count=10_000):
                if client.hexists(key, lease):
                    client.hset(key, lease, 1)
            super().restart(worker, after=after)

    monkeypatch.setattr(jms_module, "CrashScenario", RedisScenario)
    monkeypatch.setattr(outlook, "MAX_BACKOFF", AFTER)


@pytest.mark.parametrize("style", ["plain", "async", "batch"])
@pytest.mark.parametrize("store", [pytest.param(store, marks=pytest.mark.real) for store in ("redis", "postgresql")])
def test_fall_back_charges_once_without_a_person(jms, request, monkeypatch, store, style):
    shop, url = Shop(), request.getfixturevalue(f"{store}_url")
    if store == "redis":
        crash_on_redis(monkeypatch, url)
    database = partial(psycopg.connect, url) if store == "postgresql" else None
    messages = [("orders", {"id": KEY})]
    assert jms.crash_everywhere(shop.worker(style), messages, check=shop.check, prepare=shop.reset, database=database) >= 12
