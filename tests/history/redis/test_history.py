"""Tests behaviour specific to the Redis history: keys, expiry, script calls, timeouts and password redaction."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from uuid import uuid4

import fakeredis
import pytest

from jmsclient import Worker
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history import Claim, Complete, Park, Release, State, open_history
from jmsclient.history.commands import CommandBatch
from jmsclient.history.redis import scripts
from jmsclient.history.redis.store import RedisHistory
from jmsclient.options import TriggerOptions
from jmsclient.testing import ScriptedBackend
from tests.support.environment import needs_lua
from tests.support.waiting import wait_until

TRIGGER = "queue:///orders"


@pytest.fixture(params=[pytest.param("fakeredis", marks=needs_lua), pytest.param("redis", marks=pytest.mark.real)])
def history(request: pytest.FixtureRequest) -> Iterator[RedisHistory]:
    namespace = uuid4().hex
    if request.param == "fakeredis":
        opened = RedisHistory(fakeredis.FakeRedis(), namespace=namespace)
    else:
        opened = RedisHistory.from_url(request.getfixturevalue("redis_url"), namespace=namespace)
    with opened:
        yield opened


def keys(history: RedisHistory) -> list[bytes]:
    return [key for key in history._servers._client.keys("*") if history.namespace.encode() in key]


@pytest.mark.rule("TR-33")
def test_each_message_has_its_own_key_with_the_hash_tag_of_its_trigger(history: RedisHistory) -> None:
    history.claim(TRIGGER, "1", source="uuid")
    history.park(TRIGGER, "2", token="a", envelope=b"x", reason="r")
    tag = f"{{{history.namespace}:queue%3A///orders}}"
    assert sorted(key.decode() for key in keys(history)) == [
        f"jmsclient:entry:{tag}:JMSMessageID:2",
        f"jmsclient:entry:{tag}:uuid:1",
        f"jmsclient:parked:{tag}",
        f"jmsclient:triggers:{history.namespace}",
    ]


@pytest.mark.rule("TR-42")
def test_keys_expire_after_the_history_ttl_except_for_parked_messages(history: RedisHistory) -> None:
    def ttl_ms(id_: str) -> int:
        return int(history._servers._client.pttl(history._keys.entry(TRIGGER, "JMSMessageID", id_)))

    history.claim(TRIGGER, "1", token="a", lease=5.0, history_ttl=500.0)
    assert 490_000 < ttl_ms("1") <= 500_000
    history.renew(TRIGGER, "1", token="a", lease=5.0, history_ttl=800.0)
    assert 790_000 < ttl_ms("1") <= 800_000
    history.park(TRIGGER, "1", token="a", envelope=b"x", reason="r")
    assert ttl_ms("1") == -1
    history.complete(TRIGGER, "1", token="a", history_ttl=300.0)
    assert 290_000 < ttl_ms("1") <= 300_000


def test_settled_and_expired_entries_leave_no_keys(history: RedisHistory) -> None:
    for id_ in ("1", "2"):
        history.park(TRIGGER, id_, token="a", envelope=b"x" * 100, reason="r")
    history.complete(TRIGGER, "1", token="a", history_ttl=0.5)
    assert set(history._servers._client.hkeys(history._keys.entry(TRIGGER, "JMSMessageID", "1"))) == set(
        map(bytes, [b"%c" % c for c in b"stflacurvyo"])
    )
    history.complete(TRIGGER, "2", token="a", history_ttl=0.05)
    history.claim(TRIGGER, "3", lease=0.01, history_ttl=0.05)
    wait_until(lambda: keys(history) == [])


def test_completed_entry_drops_its_previous_state(history: RedisHistory) -> None:
    history.release(TRIGGER, "1", token="a", to=State.RETRYING)
    history.claim(TRIGGER, "1", token="b")
    assert history._servers._client.hexists(history._keys.entry(TRIGGER, "JMSMessageID", "1"), "bs")
    history.complete(TRIGGER, "1", token="b")
    assert not history._servers._client.hexists(history._keys.entry(TRIGGER, "JMSMessageID", "1"), "bs")


@pytest.mark.rule("TR-38")
def test_mixed_command_group_takes_one_script_call(history: RedisHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    history.claim(TRIGGER, "warm")
    calls: list[str] = []
    send = scripts.send
    monkeypatch.setattr(
        scripts, "send", lambda connection, batch: calls.extend(command[0] for command in batch) or send(connection, batch)
    )
    commands = [Claim(trigger=TRIGGER, id=str(n), token="a") for n in range(200)]
    assert all(reply.done for reply in history.exchange(commands))
    history.exchange(
        [
            Complete(trigger=TRIGGER, id="1", token="a"),
            Park(trigger="other", id="2", token="a", envelope=b"x"),
            Release(trigger=TRIGGER, id="3", token="a"),
        ]
    )
    assert calls == ["EVALSHA", "EVALSHA"]


def test_flushed_script_is_reloaded(history: RedisHistory) -> None:
    history.claim(TRIGGER, "1", token="a")
    history._servers._client.script_flush()
    assert not history.claim(TRIGGER, "1", token="b").claimed
    assert not history.claim(TRIGGER, "1", token="c").claimed


def test_value_written_by_another_program_is_never_overwritten(history: RedisHistory) -> None:
    key = history._keys.entry(TRIGGER, "JMSMessageID", "1")
    history._servers._client.set(key, "theirs")
    refused = history.claim(TRIGGER, "1", take_over=True)
    assert not refused.claimed
    assert refused.entry is not None
    assert (refused.entry.state, refused.entry.version) == (State.UNKNOWN, 0)
    entries = history.lookup_many(TRIGGER, [("1", "JMSMessageID"), ("2", "JMSMessageID")])
    assert [None if entry is None else entry.state for entry in entries] == [State.UNKNOWN, None]
    assert not history.park(TRIGGER, "1", token="a", envelope=b"x", reason="r").done
    assert history._servers._client.get(key) == b"theirs"
    history._servers._client.delete(key)


def test_infinite_lease_is_stored_as_very_long_lease(history: RedisHistory) -> None:
    history.claim(TRIGGER, "1", lease=float("inf"), history_ttl=float("inf"))
    entry = history.lookup(TRIGGER, "1")
    assert entry is not None
    assert entry.lease_left > 1e8


@pytest.fixture
def silent_server() -> Iterator[int]:
    """Yield the port of a server that accepts connections and never responds."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        accepted: list[socket.socket] = []

        def accept_all() -> None:
            while True:
                try:
                    accepted.append(server.accept()[0])
                except OSError:
                    return

        thread = threading.Thread(target=accept_all, daemon=True)
        thread.start()
        yield server.getsockname()[1]
        server.shutdown(socket.SHUT_RDWR)
        thread.join()
        for connection in accepted:
            connection.close()


@pytest.mark.slow
@pytest.mark.rule("TR-49")
def test_unresponsive_server_times_out_after_two_seconds(silent_server: int) -> None:
    with open_history(f"redis://:s3cret@127.0.0.1:{silent_server}/1?socket_timeout=60") as history:
        start = time.monotonic()
        with pytest.raises(HistoryUnavailableError) as raised:
            history.claim(TRIGGER, "1")
        assert 1.5 < time.monotonic() - start < 20.0  # the URL's socket_timeout would take a minute
    assert "s3cret" not in str(raised.value)
    assert f"127.0.0.1:{silent_server}/1" in str(raised.value)


@pytest.mark.rule("TR-49")
@pytest.mark.slow
def test_trigger_operation_timeout_limits_history_calls(silent_server: int) -> None:
    durations: list[float] = []
    for _ in range(3):  # the fastest of three attempts counts, because the machine may be busy
        with ScriptedBackend() as backend:
            worker = Worker(backend.url, history=f"redis://127.0.0.1:{silent_server}/0")
            worker.trigger(TRIGGER, options=TriggerOptions(operation_timeout=0.2))(ignore_message)
            with worker:
                start = time.monotonic()
                backend.deliver(TRIGGER, "one")
                wait_until(lambda: worker.triggers[TRIGGER].pipeline.suspended is not None)  # noqa: B023  # the lambda is called immediately
                durations.append(time.monotonic() - start)
    assert min(durations) < 3.5  # two calls with the default timeout would take four seconds


def ignore_message(body: str) -> None:
    """Accept any message and do nothing."""


@pytest.mark.rule("TR-49")
def test_refused_connection_raises_history_unavailable(silent_server: int) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # not listening
        with open_history(f"redis://127.0.0.1:{unused.getsockname()[1]}") as history:
            for call in (
                lambda: history.claim(TRIGGER, "1"),
                lambda: history.lookup(TRIGGER, "1"),
                history.in_doubt,
                history.statistics,
            ):
                with pytest.raises(HistoryUnavailableError, match=r"redis 127\.0\.0\.1"):
                    call()


@pytest.mark.real
def test_authentication_error_omits_password(redis_url: str) -> None:
    with (
        open_history(redis_url.replace("redis://", "redis://user:s3cret@")) as history,
        pytest.raises(HistoryUnavailableError) as raised,
    ):
        history.claim(TRIGGER, "1")
    assert "s3cret" not in str(raised.value) + repr(history)


@pytest.mark.parametrize(
    "url",
    [
        "redis://user:s3/cret@host:6379/0",
        "redis://:s3cret",
        "redis://:s3cret@host:port/0",
        "redis://:s3cret@host/zero",
        "redis://:s3cret@host/0?socket_timeout=soon",
        "rediss://:s3cret@[::1/0",
    ],
)
def test_invalid_url_error_shows_expected_format_without_password(url: str) -> None:
    with pytest.raises(ConfigurationError, match=r"expected rediss?://\[USER:PASSWORD@\]HOST") as raised:
        open_history(url)
    assert "s3" not in str(raised.value)
    assert "\n" not in str(raised.value)
    assert raised.value.__cause__ is None
    assert raised.value.__suppress_context__


def test_unknown_option_is_not_named_because_it_may_be_part_of_a_password() -> None:
    with pytest.raises(ConfigurationError, match="has an unknown option; expected compact") as raised:
        open_history("redis://host/0?password=top&s3cret=1")
    assert "s3" not in str(raised.value)
    assert raised.value.__suppress_context__


@pytest.mark.rule("TR-39")
def test_redis_py_automatic_retries_are_disabled() -> None:
    with open_history("redis://host:1?decode_responses=true&retry_on_timeout=true&protocol=3") as history:
        assert isinstance(history, RedisHistory)
        settings = history._servers._client.connection_pool.connection_kwargs
        assert (settings["retry"].get_retries(), "retry_on_timeout" in settings, settings["decode_responses"]) == (0, False, False)
        assert repr(history) == "RedisHistory('redis host:1/0', namespace='default')"


@pytest.mark.rule("TR-38")
def test_pipelined_groups_each_receive_their_own_replies(history: RedisHistory) -> None:
    template = Claim(trigger=TRIGGER, id="", token="")
    names = [[f"{group}-{number}" for number in range(40)] for group in range(3)]
    pending = [history.begin([CommandBatch(template, ids, ids)]) for ids in names]
    assert history.claim(TRIGGER, "between").claimed
    for sent in reversed(pending):
        (replies,) = sent.replies()
        assert [reply.done for reply in replies] == [True] * 40
    assert all(entry is not None and entry.token == name for name in names[2] for entry in [history.lookup(TRIGGER, name)])
    commands = [Claim(trigger=TRIGGER, id="0-0", token="another"), Complete(trigger=TRIGGER, id="0-1", token="0-1")]
    assert [reply.done for (reply,) in history.begin([CommandBatch.of(command) for command in commands]).replies()] == [False, True]


@pytest.mark.rule("TR-39")
def test_abandoned_reply_is_not_returned_to_next_command(history: RedisHistory) -> None:
    history.begin([CommandBatch.of(Claim(trigger=TRIGGER, id="1", token="1"))]).abandon()
    claimed = history.claim(TRIGGER, "2", token="2")
    assert (claimed.claimed, claimed.token) == (True, "2")
    assert history.begin([CommandBatch.of(Complete(trigger=TRIGGER, id="1", token="1"))]).replies()[0][0].done, (
        "it took effect, or is written anew"
    )


@pytest.mark.rule("TR-38")
def test_pipelined_groups_succeed_after_script_flush(history: RedisHistory) -> None:
    history.claim(TRIGGER, "first")
    history._servers._client.script_flush()
    pending = [history.begin([CommandBatch.of(Claim(trigger=TRIGGER, id=str(number), token=str(number)))]) for number in range(3)]
    assert [sent.replies()[0][0].done for sent in pending] == [True] * 3


@pytest.mark.rule("TR-38")
@pytest.mark.real
def test_pipelined_groups_stay_within_max_connections(redis_url: str) -> None:
    with open_history(f"{redis_url}?max_connections=2", namespace=uuid4().hex) as history:
        pending = [
            history.begin([CommandBatch.of(Claim(trigger=TRIGGER, id=str(number), token=str(number)))]) for number in range(5)
        ]
        assert [sent.replies()[0][0].done for sent in pending] == [True] * 5


@pytest.mark.rule("TR-49")
def test_connection_failure_is_raised_when_replies_are_read() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        open_history(f"redis://127.0.0.1:{listener.getsockname()[1]}/0") as history,
    ):
        listener.close()
        sent = history.begin([CommandBatch.of(Claim(trigger=TRIGGER, id="1", token="1"))])
        with pytest.raises(HistoryUnavailableError):
            sent.replies()
