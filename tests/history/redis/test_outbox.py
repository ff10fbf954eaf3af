"""Tests the Redis outbox on a cluster, with the documented ACL, and on a server that is out of memory."""

import re
from pathlib import Path

import pytest

from jmsclient.history import open_history
from jmsclient.testing.history_conformance import OutboxConformanceSuite
from jmsclient.testing.history_conformance import outbox_checks as contract
from tests.support.servers.redis_cluster import (
    cluster_url,
)

pytestmark = pytest.mark.real


def check_contract(url):
    suite = OutboxConformanceSuite()
    with open_history(url, namespace="stores") as history:
        suite.test_only_the_owners_first_completion_stores_messages(history)
    with open_history(url, namespace="refuses") as history:
        suite.test_refused_message_blocks_only_the_messages_with_the_same_key(history, True, [b"a0", b"a2", b"b0"])


def test_outbox_works_on_cluster(request):
    check_contract(cluster_url(request.getfixturevalue("cluster")))


def test_outbox_works_with_documented_acl(start_redis):
    page = (Path(__file__).parents[3] / "docs/howto/redis.md").read_text(encoding="utf-8")
    server = start_redis()
    server.execute("ACL", "SETUSER", "worker", "on", ">secret", *re.search(r"~jmsclient:\*[^`]*", page)[0].split())
    check_contract(f"redis://worker:secret@127.0.0.1:{server.port}/0")


def test_outbox_can_be_drained_when_server_is_out_of_memory(start_redis):
    server = start_redis()
    with open_history(server.url) as history:
        contract.complete(history, "a", "")
        server.execute("CONFIG", "SET", "maxmemory", "1")
        assert contract.drain(history.outbox) == [b"a0"]
    assert server.execute("KEYS", "jmsclient:outbox:*") == []
