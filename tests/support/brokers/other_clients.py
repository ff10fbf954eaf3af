"""Real stomp.py and proton programs, which exchange messages with jmsclient through a `ShippedBroker`."""

import json
import os
import subprocess
import sys
import sysconfig
from queue import Queue

from tests.support import versions
from tests.support.brokers.launching import _cache_lock, cache
from tests.support.waiting import TIMEOUT

_PROTON = f"python-qpid-proton=={versions.PROTON}"
_PROTON_PREAMBLE = f"""
import os, sys
from proton import Message
from proton.utils import BlockingConnection
connection = BlockingConnection(sys.argv[1], timeout={TIMEOUT}, allow_insecure_mechs=True)
"""
_PROTON_END = """
connection.close()
sys.stdout.flush()
os._exit(0)  # proton's finalizers print errors while Python exits
"""


class StompProgram:
    def __init__(self, broker):
        import stomp  # only the development environment has it

        self._frames = Queue()
        listener = stomp.ConnectionListener()
        listener.on_message = listener.on_receipt = listener.on_error = self._frames.put
        self._connection = stomp.Connection12([("127.0.0.1", broker.stomp_port)])
        self._connection.set_listener("frames", listener)
        self._connection.connect(broker.user, broker.password, wait=True)

    def subscribe(self, destination):
        """Subscribe to a destination that has no messages yet, and wait until the broker has confirmed that."""
        self._connection.subscribe(destination, id=destination, receipt="subscribed")
        assert self._frames.get(timeout=TIMEOUT).cmd == "RECEIPT"

    def send(self, destination, body, **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        self._connection.send(destination, json.dumps(body), headers={"persistent": "true", **headers})

    def receive(self):
        """Return the body of the next message of any subscription."""
        frame = self._frames.get(timeout=TIMEOUT)
        assert frame.cmd == "MESSAGE", frame
        return frame.body

    def close(self):
        self._connection.disconnect()


def run_proton(broker, program):
    """Run Python code that has proton's `Message` and an open `connection`, and return the lines that it prints."""
    command = [sys.executable, "-c", _PROTON_PREAMBLE + program + _PROTON_END, broker.url]
    variables = {**os.environ, "PYTHONPATH": str(_proton_folder())}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=4 * TIMEOUT, check=False)
    assert done.returncode == 0, done.stdout + done.stderr[:2000]
    return done.stdout.splitlines()


@_cache_lock()
def _proton_folder():
    """Compile proton into the cache, once. It has no wheels for Linux, so `make setup` leaves it out."""
    folder = cache() / f"{_PROTON.replace('==', '-')}-{sysconfig.get_config_var('SOABI')}"
    if not folder.exists():
        part = folder.with_name(f"{folder.name}.part")
        subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--upgrade", "--target", part, _PROTON], check=True)
        part.rename(folder)
    return folder
