"""Broker pairs that are reached through their Java clients, and their failover."""

import signal
import time
from urllib.parse import quote

from tests.support.brokers.artemis_pair import ArtemisPair
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, ClassicOpenWire, fetch


class CorePair(ArtemisPair):
    triggers = ("transacted", "grouped", "outbox", "deduplicated")

    @property
    def url(self):
        return _url("artemis", self, fetch(ARTEMIS_CLIENT))

    def fail_back(self):
        self.primary.start()


class OpenWirePair:
    """Two ActiveMQ Classic brokers on a shared store. The one that has its lock is active."""

    triggers = ("transacted", "grouped", "outbox")

    def __init__(self, folder):
        self._store = folder / "store"
        self.primary, self.backup = ClassicOpenWire(folder / "primary"), ClassicOpenWire(folder / "backup")

    @property
    def url(self):
        return _url("openwire", self, self.primary.jars)

    def prepare(self):
        self._store.mkdir(parents=True)
        for node in (self.primary, self.backup):
            node.folder.mkdir()
            (node.folder / "data").symlink_to(self._store)
            node.prepare()

    def start(self):
        self.primary.start()
        self.backup.launch()

    def fail_back(self):
        self.backup.stop()
        self.start()

    def stop(self):
        self.backup.kill()
        self.primary.kill()


def kill_and_fail_back(chain, pair):
    pair.primary.send_signal(signal.SIGSTOP)
    time.sleep(1)  # the running handlers reach their commits, which get no answer
    pair.primary.kill()
    chain.recover(pair.backup)
    pair.fail_back()
    chain.recover(pair.primary)


def _url(scheme, pair, jars):
    login = f"{pair.primary.user}:{quote(pair.primary.password, safe='')}"
    return f"{scheme}://{login}@127.0.0.1:{pair.primary.port},127.0.0.1:{pair.backup.port}?classpath={quote(str(jars))}"
