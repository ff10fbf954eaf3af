"""A test meets nothing of an earlier test, leaves nothing running, and gets the same random input in each run."""

import os
import re
import subprocess
import sys
import textwrap

import pytest

from jmsclient import connect
from tests.support.docs import ROOT
from tests.support.seeds import VARIABLE

pytestmark = pytest.mark.slow


def run_tests(folder, source, **variables):
    """Run these tests in their order under this project's `conftest.py`, and return pytest's output."""
    (folder / "conftest.py").write_text("pytest_plugins = ['tests.conftest']")
    (folder / "test_it.py").write_text(textwrap.dedent(source))
    command = [sys.executable, "-m", "pytest", "-c", ROOT / "pyproject.toml", "--rootdir", folder, "--confcutdir", folder]
    command += ["-p", "no:cacheprovider", "--randomly-dont-reorganize", "-qs", "--tb=short", folder]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("JMSCLIENT_TEST_")}
    return subprocess.run(command, cwd=ROOT, env=environment | variables, capture_output=True, text=True, check=False).stdout


def test_only_a_test_that_leaves_something_running_fails(tmp_path):
    output = run_tests(
        tmp_path,
        """
        import asyncio, threading, time, pytest
        from tests.support import leftovers

        leftovers.GRACE = 1.0
        kept = []

        def start(call, *arguments):
            threading.Thread(target=call, args=arguments, name="left", daemon=True).start()

        def create_task(coroutine):
            kept.append(loop := asyncio.new_event_loop())
            kept.append(loop.create_task(coroutine))
            loop.run_until_complete(asyncio.sleep(0))
            loop.close()

        async def fail():
            raise ValueError

        @pytest.fixture(scope="module")
        def server():
            start(threading.Event().wait)
            create_task(asyncio.Event().wait())

        def test_thread(): start(threading.Event().wait)
        def test_task(): create_task(asyncio.Event().wait())
        def test_unread_error(): create_task(fail())
        def test_after_those(): asyncio.run(asyncio.sleep(0))
        def test_ending_thread(): start(time.sleep, 0.05)
        def test_wider_fixture(server): pass

        @pytest.mark.leaves_running("the handler hangs")
        def test_opted_out(): start(threading.Event().wait)
        """,
    )
    assert re.findall(r"ERROR at teardown of (\w+)", output) == ["test_thread", "test_task", "test_unread_error"], output
    assert "the thread 'left'" in output
    assert "7 passed, 3 errors" in output


def test_in_memory_broker_and_history_end_with_their_test(tmp_path):
    output = run_tests(
        tmp_path,
        """
        import pytest
        from jmsclient import connect
        from jmsclient.history import open_history

        kept = []

        @pytest.mark.parametrize("run", [1, 2])
        def test_it(run):
            with connect("embedded:shop") as connection:
                connection.send("orders", "tea")
                assert len(list(connection.create_session().create_browser("orders"))) == 1
            kept.append(history := open_history("memory:"))
            history.complete("orders", "1", token="a", history_ttl=60)
        """,
    )
    assert re.search(r"^2 passed in", output, re.MULTILINE), output


@pytest.mark.real
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("fixture", "queue"), [("artemis", "DLQ"), ("classic", "ActiveMQ.DLQ"), ("broker_j", "DLQ"), ("rabbitmq4", "DLQ")]
)
def test_broker_has_no_dead_letter_of_an_earlier_test(request, fixture, queue):
    broker = request.getfixturevalue(fixture)
    with connect(broker.url) as connection:
        connection.create_session().create_consumer(queue).close()
        connection.send(queue, "left")
        broker.reset()
        assert connection.create_session().create_consumer(queue).receive_no_wait() is None


@pytest.mark.real
def test_history_server_is_emptied_also_behind_a_wider_fixture(tmp_path):
    output = run_tests(
        tmp_path,
        """
        import pytest
        from jmsclient.history import open_history

        @pytest.fixture(scope="module", params=["redis", "postgresql", "mysql"])
        def url(request):
            return request.getfixturevalue(f"{request.param}_url")

        @pytest.mark.parametrize("run", [1, 2, 3])
        def test_it(url, run):
            with open_history(url) as history:
                assert history.lookup("orders", "1") is None
                history.complete("orders", "1", token="a", history_ttl=60)
                assert history.lookup("orders", "1") is not None
        """,
    )
    assert re.search(r"^9 passed in", output, re.MULTILINE), output


@pytest.mark.full
def test_random_input_changes_only_with_the_seed(tmp_path):
    source = """
        import random
        from hypothesis import given, strategies
        from tests.support.seeds import seeds

        def test_it():
            drawn = []
            given(strategies.binary(min_size=9))(lambda value: drawn.append(value))()
            print("", random.random(), seeds(1), drawn, sep="\\ninput ")
        """
    fixed, again, other, other_again = (
        re.findall("input (.*)", run_tests(tmp_path, source, **{VARIABLE: seed})) for seed in ("", "", "7", "7")
    )
    assert (fixed, other) == (again, other_again)
    assert [one != another for one, another in zip(fixed, other, strict=True)] == [True] * 3
