"""Runs programs against a provider. Java never starts in the test process, which forks."""

import os
import subprocess
import sys
import time
import uuid
from pathlib import Path

from tests.support.brokers.launching import die_with_parent
from tests.support.import_path import python_path

PROGRAMS = Path(__file__).with_name("programs")
PRELUDE = """
import os, sys, jmsclient
URL, QUEUE = os.environ["JVM_URL"], os.environ["QUEUE"]
connection = jmsclient.connect(URL)
session = connection.create_session()
"""


class Deployment:
    def __init__(self, url, folder, queue=None, **variables):
        self.url, self.folder = url, folder
        self.queue = queue or f"q{uuid.uuid4().hex}"
        self.log = folder / "log"
        self.processes = []
        self.environment = {
            **os.environ,
            "JVM_URL": url,
            "JMSCLIENT_URL": url,
            "JMSCLIENT_JVM_OPTIONS": "-XX:TieredStopAtLevel=1",
            "PYTHONPATH": python_path(PROGRAMS),
            "QUEUE": self.queue,
            **variables,
        }
        (folder / "done").touch()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()

    def python(self, *arguments, code=0, timeout=500):
        command = [sys.executable, *map(str, arguments)]
        result = subprocess.run(command, cwd=self.folder, env=self.environment, capture_output=True, text=True, timeout=timeout)
        assert result.returncode == code, result.stdout[-6000:] + result.stderr[-3000:]
        return result.stderr if code else result.stdout

    def cli(self, *arguments, code=0):
        return self.python("-m", "jmsclient", *arguments, code=code)

    def script(self, source):
        return self.python("-c", PRELUDE + source)

    def start(self, *arguments):
        with self.log.open("ab") as log:
            command = [*die_with_parent(), sys.executable, *arguments]
            self.processes.append(subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=log, stderr=log))
        return self.processes[-1]

    def start_worker(self, *options):
        return self.start("-m", "jmsclient", "run", "orders:worker", *options)

    def stop(self, worker, signal):
        worker.send_signal(signal)
        assert worker.wait(60) == 0, self.log.read_text()[-3000:]

    def send_orders(self, orders):
        messages = f"[jmsclient.Message(order, properties={{'uuid': order}}) for order in {list(orders)}]"
        self.script(f"session.create_producer(QUEUE).send_many({messages})")

    def take_all(self, suffix=""):
        return self.script(f"c = session.create_consumer(QUEUE + {suffix!r})\nwhile m := c.receive(1): print(m.text)").split()

    def done(self):
        return (self.folder / "done").read_text().split()

    def wait_for(self, condition):
        deadline = time.monotonic() + 120
        while not condition():
            assert time.monotonic() < deadline, self.log.read_text()[-3000:]
            assert self.processes[-1].poll() is None, self.log.read_text()[-3000:]
            time.sleep(0.02)

    def wait_for_runs(self, count):
        goal = len(self.done()) + count
        self.wait_for(lambda: len(self.done()) >= goal)
