"""Serial handlers in a PostgreSQL transaction as users run them: the database is 1 ms away, and waits for its disk.

Round trips decide these rates, whereas processor time decides those of bench_sql.py. The peer is a hand-written loop without a
broker, which inserts the id and the row through the same library. bench_inbox.py has the rows with FastStream as the peer.
"""

from __future__ import annotations

import json
import subprocess
import sys
from functools import partial
from pathlib import Path

from bench_pairs import Ratio, Size
from bench_sql import DISTANT, by_hand, distant_postgresql_url, in_transaction


def _fewer(size: Size) -> Size:
    """Return a size that takes a few seconds, because each message needs several milliseconds."""
    return Size(messages=size.messages // 4)


def with_django(side: str, size: Size) -> float:
    """Run one side in a process of its own, because Django's settings are global."""
    job = {"side": side, "database": distant_postgresql_url(), "number": max(50, size.messages // 80)}
    return float(subprocess.check_output([sys.executable, Path(__file__).with_name("django_workers.py"), json.dumps(job)]))


RATIOS = (
    Ratio(
        name=f"{DISTANT}: psycopg, serial, to a hand-written loop",
        ours=lambda size: in_transaction(DISTANT, 1, _fewer(size)),
        theirs=lambda size: by_hand(DISTANT, 1, _fewer(size)),
        target=0.7,
        pairs=3,
    ),
    Ratio(
        name=f"{DISTANT}: Django with CONN_MAX_AGE, serial, to a hand-written loop",
        ours=partial(with_django, "jmsclient"),
        theirs=partial(with_django, "by hand"),
        target=0.7,
        pairs=3,
    ),
)
