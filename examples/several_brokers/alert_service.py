"""Consumes from several independent brokers in one process: `python alert_service.py`, with their URLs in BROKER_URLS."""

import logging
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor, wait

from jmsclient import Router, Worker

POLL_INTERVAL = 0.1

router = Router()


@router.trigger("alerts", id_from=lambda message: message.body["id"])
def show(alert: dict[str, str]) -> None:
    print(f"alert {alert['id']}: {alert['text']}", flush=True)


def run_all(workers: list[Worker]) -> bool:
    """Run the workers until Ctrl-C or SIGTERM, or until one of them ends. Return whether all stopped cleanly.

    Call this on the main thread. It raises the error that ended a worker, after the others have stopped.
    """
    signals: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: signals.append(received))

    with ThreadPoolExecutor(len(workers)) as pool:
        runs = [pool.submit(worker.run) for worker in workers]
        while wait(runs, timeout=POLL_INTERVAL).not_done:
            if signals or any(run.done() for run in runs):
                # Repeat the request, because a worker ignores one that comes before its thread has called `run`.
                for worker in workers:
                    worker.request_stop()
    reports = [run.result() for run in runs]
    return all(report.clean for report in reports)


def main() -> int:
    logging.basicConfig(level=logging.INFO)
    urls = os.environ.get("BROKER_URLS", "").split()
    if not urls:
        sys.exit("set BROKER_URLS to the brokers' URLs, separated by spaces")
    # Workers with the same name and history recognise each other's duplicates.
    workers = [Worker(url, name="alerts") for url in urls]  # jmsclient.toml names the history
    for worker in workers:
        worker.include(router)
    return 0 if run_all(workers) else 1


if __name__ == "__main__":
    sys.exit(main())
