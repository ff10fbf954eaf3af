"""Evaluates the queries of the example's Grafana dashboard with Prometheus's `promtool test rules`."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.environment import unavailable
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.real
DASHBOARD = Path(__file__).parents[2] / "examples/containers/dashboard.json"
VARIABLES = {"$job": "shop", "$trigger": ".*", "$__rate_interval": "4m"}
# Each worker has these series, with one sample per minute: "0+60x9" rises by one per second. Half of its calls take up to 0.1 s.
WORKER = {
    "buffer_buffered{": "40x9",
    "buffer_buffered_taken{": "30x9",
    "buffer_taken_total{": "0+600x9",
    "buffer_discarded_total{": "0+60x9",
    "in_doubt_needing_person{": "2x9",
    "in_doubt_messages{": "5x9",
    "in_doubt_followers{": "7x9",
    'process_seconds_bucket{le="0.1",': "0+300x9",
    'process_seconds_bucket{le="1.0",': "0+594x9",
    'process_seconds_bucket{le="+Inf",': "0+600x9",
    "process_seconds_count{": "0+600x9",
    "process_seconds_sum{": "0+150x9",
}
EXPECTED = {
    "Read ahead: buffered messages": {"buffered": 80, "taken": 60},
    "Read ahead: taken and discarded": {"taken": 20, "discarded": 2},
    "Parked messages": {"needing a person": 2, "in doubt": 5, "followers": 7},
    "Handler time": {"median": 0.1, "p99": 1, "mean": 0.25},
}


def queries():
    """Return the queries by panel and legend, with the variables filled in as Grafana does."""
    text = DASHBOARD.read_text()
    for name, value in VARIABLES.items():
        text = text.replace(name, value)
    return {
        (panel["title"], target["legendFormat"]): target["expr"]
        for panel in json.loads(text)["panels"]
        for target in panel["targets"]
    }


def evaluate(folder, inputs, samples_by_query):
    if shutil.which("promtool") is None:
        unavailable("promtool is not installed")
    checks = [{"expr": query, "eval_time": "9m", "exp_samples": samples} for query, samples in samples_by_query.items()]
    file = folder / "test.yml"
    file.write_text(yaml.safe_dump({"tests": [{"interval": "1m", "input_series": inputs, "promql_expr_test": checks}]}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_prometheus_accepts_every_query(tmp_path):
    evaluate(tmp_path, [], {query: [] for query in queries().values()})


def test_panels_combine_the_workers_of_the_selected_job(tmp_path):
    inputs = [
        {"series": f'jmsclient_{start}job="{job}",instance="{instance}",trigger="book"}}', "values": values}
        for job, instance in (("shop", "a"), ("shop", "b"), ("bank", "c"))
        for start, values in WORKER.items()
    ]
    expected = {
        f"round({queries()[title, '{{trigger}} ' + legend]}, 0.01)": [{"labels": '{trigger="book"}', "value": value}]
        for title, values in EXPECTED.items()
        for legend, value in values.items()
    }
    evaluate(tmp_path, inputs, expected)
