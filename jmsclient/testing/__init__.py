"""Test tools: the `jms` fixture, a test broker, a manual clock and a scripted backend. Read `fixture/jms.py` first.

Only the packages `conformance` and `history_conformance` import pytest.
"""

from jmsclient.testing.broker import TestBroker
from jmsclient.testing.fixture.in_doubt import InDoubtMessage
from jmsclient.testing.fixture.jms import Jms
from jmsclient.testing.manual_clock import ManualClock
from jmsclient.testing.scripted.backend import ScriptedBackend
from jmsclient.testing.scripted.state import DeadLetter, Settlement

__all__ = ["DeadLetter", "InDoubtMessage", "Jms", "ManualClock", "ScriptedBackend", "Settlement", "TestBroker"]
