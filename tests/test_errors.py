"""The exception hierarchy: every error derives from JmsClientError, can be pickled and keeps its message."""

from __future__ import annotations

import copy
import inspect
import pickle

import pytest

from jmsclient import errors
from jmsclient.errors import CloseTimeout, ConfigurationError, JmsClientError, SendError, TransientError

ERROR_CLASSES = [member for _, member in inspect.getmembers(errors, inspect.isclass) if issubclass(member, BaseException)]


@pytest.mark.parametrize("kind", ERROR_CLASSES, ids=lambda kind: kind.__name__)
def test_every_error_derives_from_base_and_survives_pickle_and_copy(kind: type[JmsClientError]) -> None:
    assert issubclass(kind, JmsClientError)
    error = kind("the queue is gone")
    for copied in (pickle.loads(pickle.dumps(error)), copy.copy(error)):
        assert type(copied) is kind
        assert str(copied) == str(error)
        assert copied.args == error.args
    assert "the queue is gone" in str(error)


def test_pickled_send_error_keeps_confirmed_in_doubt_and_unsent_ids() -> None:
    error = pickle.loads(pickle.dumps(SendError("broken", confirmed=["a"], in_doubt=["b", "c"], unsent=[])))
    assert (error.confirmed, error.in_doubt, error.unsent) == (("a",), ("b", "c"), ())
    assert str(error) == "broken (1 confirmed, 2 in doubt, 0 unsent)"


@pytest.mark.rule("RA-19")
def test_close_timeout_keeps_its_fields_when_pickled() -> None:
    error = pickle.loads(pickle.dumps(CloseTimeout("not done", left=3, listener_running=True)))
    assert (error.left, error.listener_running, str(error)) == (3, True, "not done")


def test_transient_error_carries_optional_retry_after() -> None:
    error = pickle.loads(pickle.dumps(TransientError("busy", retry_after=2.5)))
    assert (error.retry_after, str(error)) == (2.5, "busy")
    assert str(TransientError()) == ""


@pytest.mark.rule("IF-1")
def test_configuration_error_is_a_value_error() -> None:
    assert issubclass(ConfigurationError, ValueError)
