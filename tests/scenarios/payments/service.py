"""The service that pays claims and sends a letter for each. Its argument is a JSON object with the fields that `main` reads."""

import asyncio
import json
import logging
import os
import random
import sys
import time
from contextlib import contextmanager
from types import SimpleNamespace

import httpx2

from jmsclient import Delivery, InDoubtError, NoEffectError, Retry, TransientError, TransientNoEffectError, Worker

LEASE = 2.0
HANDLER_TIMEOUT = 2.5
CLIENT_TIMEOUT = 3.5
"""Longer than the handler's timeout, so that a plain handler can get its answer after its message is parked."""
FAILING_SHARE = 0.12
WORK_SECONDS = 0.1
"""The time before and after the payment, in which a kill can fall outside the step."""
READY, FAILURE = "the worker is ready", "failing after the payment"


@contextmanager
def reporting_unsent_requests():
    try:
        yield
    except httpx2.ConnectError as error:
        raise TransientNoEffectError("nothing was sent") from error


def reference_in(answer):
    if answer.status_code == 402:
        raise NoEffectError("declined")
    if answer.status_code == 429:
        raise TransientNoEffectError("the bank is busy")
    return answer.raise_for_status().text


def main(job):
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(message)s")
    chance = random.Random(job.seed)
    client = (httpx2.AsyncClient if job.handler == "async" else httpx2.Client)(base_url=job.bank, timeout=CLIENT_TIMEOUT)

    def transfer(claim: dict) -> str:
        with reporting_unsent_requests():
            return reference_in(client.post("/transfers", json={"claim": claim["id"], "worker": os.getpid()}))

    async def transfer_async(claim: dict) -> str:
        with reporting_unsent_requests():
            return reference_in(await client.post("/transfers", json={"claim": claim["id"], "worker": os.getpid()}))

    def send_letter(claim, reference, delivery):
        """Send the letter, or fail in a way that leads to a retry or to a dead letter."""
        if chance.random() < FAILING_SHARE:
            print(FAILURE, flush=True)
            raise chance.choice([TransientError, ValueError])("the letter cannot be written")
        delivery.send(job.letters, {"id": claim["id"], "reference": reference}, properties={"uuid": f"letter-{claim['id']}"})

    def pay(claim: dict, delivery: Delivery) -> None:
        time.sleep(WORK_SECONDS)
        reference = delivery.once("pay", transfer, claim)
        time.sleep(WORK_SECONDS)
        send_letter(claim, reference, delivery)

    async def pay_async(claim: dict, delivery: Delivery) -> None:
        await asyncio.sleep(WORK_SECONDS)
        reference = await delivery.once("pay", transfer_async, claim)
        await asyncio.sleep(WORK_SECONDS)
        send_letter(claim, reference, delivery)

    def pay_without_step(claim: dict, delivery: Delivery) -> None:
        time.sleep(WORK_SECONDS)
        try:
            reference = transfer(claim)
        except httpx2.HTTPError as error:
            raise InDoubtError("the payment may have been made") from error
        time.sleep(WORK_SECONDS)
        send_letter(claim, reference, delivery)

    worker = Worker(job.broker, name=job.name, history=job.history)
    worker.trigger(
        job.claims,
        name="pay",
        id_from="body.id",
        concurrency=4,
        lease=LEASE,
        timeout=HANDLER_TIMEOUT,
        retry=Retry(3, first=0.3),
        in_doubt=job.in_doubt,
        error_destination=job.failed,
    )({"plain": pay, "async": pay_async, "without steps": pay_without_step}[job.handler])
    with worker:
        print(READY, flush=True)
        worker.wait()


if __name__ == "__main__":
    main(SimpleNamespace(**json.loads(sys.argv[1])))
