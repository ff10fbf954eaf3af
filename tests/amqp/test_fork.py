"""Tests that a killed worker's connection closes even while a forked child, such as a pool process, still runs (IF-10)."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.amqp.peer import Peer

PROGRAM = """
import os, sys, jmsclient
connection = jmsclient.connect(sys.argv[1])
if not os.fork():
    print("I live", flush=True)
    sys.stdin.read()  # until the test has looked
    os._exit(0)
os.kill(os.getpid(), 9)
"""


@pytest.mark.rule("IF-10")
@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.slow
def test_forked_child_does_not_keep_parent_connection_open() -> None:
    with Peer() as peer:
        arguments = [sys.executable, "-c", PROGRAM, peer.url]
        with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
            assert program.stdout is not None
            assert program.stdout.readline() == "I live\n"
            peer.last.wait_for(lambda: peer.last.ended, "the link still seems to live")
