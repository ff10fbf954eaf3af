"""The stored form of a replica's lease stays readable, and is no entry of a trigger."""

from dataclasses import replace
from uuid import uuid4

import pytest

from jmsclient.history import Replace, open_history
from jmsclient.history.replica_leases import Lease, LeaseWrite, read_leases, write_leases
from jmsclient.trigger.election.lease_scope import LeaseScope

pytestmark = pytest.mark.rule("TR-71")

STORED = (
    b'{"owner":"host:7","holder":"a","state":"offered","term":2,"is_sole_consumer":true,"other_consumers":0,"has_groups":false,'
    b'"has_successor":true,"follows_failures":false,"is_on_trial":false,"awaits_messages":false,"finished":9,"running":[5],'
    b'"servers":["s"],"other_servers":["o"]}'
)
LEASE = Lease(
    owner="host:7",
    holder="a",
    state="offered",
    term=2,
    is_sole_consumer=True,
    has_successor=True,
    finished=9,
    running=[5],
    servers=["s"],
    other_servers=["o"],
)


@pytest.fixture(params=["sqlite", *(pytest.param(name, marks=pytest.mark.real) for name in ("redis", "postgresql"))])
def history(request, tmp_path):
    url = f"sqlite:{tmp_path}/history.db" if request.param == "sqlite" else request.getfixturevalue(f"{request.param}_url")
    with open_history(url, namespace=uuid4().hex) as history:
        yield history


def test_lease_is_written_in_its_pinned_form(history):
    write_leases(history, [LeaseWrite("id", LEASE, None)])
    assert history.lookup("jmsclient.leases", "id", source="lease").value == STORED
    assert history.statistics() == {"lease": 1}
    assert history.namespace not in history.namespaces()


def test_id_of_a_lease_is_pinned():
    assert LeaseScope("book", ["broker:5672"], None, "queue:///orders", None, None).id == "23ebcc87fa521a9d49413f61090af193"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (STORED, LEASE),
        (STORED.replace(b'"is_on_trial":false,', b""), LEASE),
        (STORED.partition(b',"servers"')[0] + b"}", replace(LEASE, servers=(), other_servers=())),
        (STORED[:-1] + b',"later":1}', LEASE),
        (b"\xff", Lease()),
        (b"7", Lease()),
    ],
    ids=range(6),
)
def test_lease_of_any_release_is_read(history, value, expected):
    history.exchange([Replace(trigger="jmsclient.leases", id="id", source="lease", token="v1", value=value)])
    [stored, missing] = read_leases(history, ["id", "other"])
    assert (stored.lease, stored.version, missing) == (expected, "v1", None)


def test_changed_lease_is_returned_instead_of_replaced(history):
    [first] = write_leases(history, [LeaseWrite("id", LEASE, None)])
    rival = replace(LEASE, holder="b")
    refused, written = write_leases(history, [LeaseWrite("id", rival, "outdated"), LeaseWrite("other", rival, None)])
    assert (refused.lease, refused.version, written.lease) == (LEASE, first.version, rival)
