"""The peer of bench_steps.py: prints how many DBOS workflows with one empty step complete per second, after a warm-up.

Each workflow has its own id, as each message has its key. Threads or tasks call the workflows directly, without a queue. Each has
a connection, and the pool does not test a connection before each use, which saves DBOS round trips.
"""

import asyncio
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from dbos import DBOS, SetWorkflowID

BODY = "x" * 100
SPARE_CONNECTIONS = 8
WARM_UP_PER_CALLER = 10


@DBOS.step()
def transfer() -> None:
    pass


@DBOS.workflow()
def pay(body: str) -> None:
    transfer()


@DBOS.step()
async def transfer_async() -> None:
    pass


@DBOS.workflow()
async def pay_async(body: str) -> None:
    await transfer_async()


def run_on_threads(ids, concurrency):
    def call(workflow_id):
        with SetWorkflowID(workflow_id):
            pay(BODY)

    with ThreadPoolExecutor(concurrency) as pool:
        list(pool.map(call, ids))


async def run_in_tasks(ids, concurrency):
    remaining = iter(ids)

    async def call_remaining():
        for workflow_id in remaining:
            with SetWorkflowID(workflow_id):
                await pay_async(BODY)

    await asyncio.gather(*(call_remaining() for _ in range(concurrency)))


def main():
    job = SimpleNamespace(**json.loads(sys.argv[1]))
    pool = {"sys_db_pool_size": job.concurrency + SPARE_CONNECTIONS, "db_engine_kwargs": {"pool_pre_ping": False}}
    DBOS(config={"name": "bench", "system_database_url": job.database, "log_level": "ERROR", **pool})
    DBOS.launch()
    with asyncio.Runner() as runner:

        def rate(prefix, number):
            ids, started = [f"{prefix}-{index}" for index in range(number)], time.perf_counter()
            if job.form == "async":
                runner.run(run_in_tasks(ids, job.concurrency))
            else:
                run_on_threads(ids, job.concurrency)
            return number / (time.perf_counter() - started)

        rate("warm-up", WARM_UP_PER_CALLER * job.concurrency)
        print(rate("measured", job.number))
        DBOS.destroy()


if __name__ == "__main__":
    main()
