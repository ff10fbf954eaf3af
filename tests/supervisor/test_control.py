"""The supervisor merges its processes' answers."""

from jmsclient.exporters.totals import COUNTERS
from jmsclient.supervisor.control import _merge_summaries


def test_discards_of_all_processes_add_up():
    parts = [{"running": True, "counters": dict.fromkeys(COUNTERS, 0), "discarded": count} for count in (2, 3)]
    assert _merge_summaries(parts)["discarded"] == 5
