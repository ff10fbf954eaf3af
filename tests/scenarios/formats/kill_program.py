"""Opens a store or a history, writes to it and closes it, unless it is killed first. Usage: store|history statement|page N

`statement`: SIGKILL before SQL statement N. `page`: the kernel kills the process at its first write beyond N pages of any file,
which lands inside commits, checkpoints and the creation of the hand-over file. Prints a line once its write is confirmed.
"""

import itertools
import os
import resource
import signal
import sqlite3
import sys

import jmsclient
from jmsclient.history import open_history

kind, unit, limit = sys.argv[1], sys.argv[2], int(sys.argv[3])
statements, connect = itertools.count(), sqlite3.connect


def traced(*arguments, **options):
    connection = connect(*arguments, **options)
    connection.set_trace_callback(lambda _: next(statements) == limit and os.kill(os.getpid(), signal.SIGKILL))
    return connection


if unit == "statement":
    sqlite3.connect = traced
else:
    sys.dont_write_bytecode = True
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit * 4096, limit * 4096))

if kind == "store":
    with jmsclient.connect("embedded:?store=store.db") as connection:
        connection.create_session().create_producer("orders").send("x" * 60_000)
        print("confirmed", flush=True)
else:
    with open_history("sqlite:history.db", namespace="killed") as history:
        history.park("orders", "new", token="t", envelope=b"x" * 20_000, reason="crashed")
        print("confirmed", flush=True)
