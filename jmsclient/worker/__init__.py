"""The worker, which declares triggers, connects to the broker and runs them. Read `worker.py` first."""

from jmsclient.worker.definition import TriggerSettings
from jmsclient.worker.router import Router
from jmsclient.worker.stop_report import StopReport
from jmsclient.worker.worker import Worker

__all__ = ["Router", "StopReport", "TriggerSettings", "Worker"]
