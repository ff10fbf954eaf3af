"""The person on call, who checks the bank's books, decides parked claims and requeues dead letters, all through the commands."""

import json
import time
from collections import Counter
from contextlib import contextmanager
from math import inf

from tests.support.cli import json_lines

PATIENCE = 2.0
"""Seconds within which the request of a parked claim or of a resumed worker reaches the bank."""


class OnCall:
    """`command` runs `jmsclient` with the service's settings."""

    def __init__(self, command, bank, *, has_steps):
        self._command = command
        self._bank = bank
        self._has_steps = has_steps
        self._resumed_at = -inf
        self.decisions = Counter()
        self.refusals = []

    @contextmanager
    def knowing_of_a_freeze(self):
        """Decide no claim as unpaid meanwhile, because the frozen worker can still send its request."""
        self._resumed_at = inf
        yield
        self._resumed_at = time.monotonic()

    def decide_parked_claims(self):
        for parked in json_lines(self._run("in-doubt", "list", "--format", "json")):
            if parked["age"] > PATIENCE and (decision := self._decision(parked["id"])):
                result = self._command("in-doubt", "decide", parked["id"], *decision)
                if result.returncode == 1:  # a worker holds the claim, or has recorded its result since `show`
                    self.refusals.append(result.stderr)
                else:
                    assert result.returncode == 0, result.stderr
                    self.decisions[decision[0]] += 1

    def requeue_dead_letters(self):
        self._run("dead-letters", "retry", "--all")

    def _decision(self, claim):
        """Return the options of `in-doubt decide`, or None if it is too early to tell."""
        if self._has_steps:
            shown = self._command("in-doubt", "show", claim, "--format", "json")
            if f"no message '{claim}' is In Doubt" in shown.stderr:  # a worker has finished the claim since `list`
                return None
            assert shown.returncode == 0, shown.stdout + shown.stderr
            (details,) = json_lines(shown.stdout)
            if all(step["state"] != "unfinished" for step in details.get("steps", ())):
                return ["--new"]
        may_still_be_paid = self._may_still_be_paid(int(claim))  # asked first, because a request can end at any time
        if references := self._bank.payments().get(int(claim)):
            return ["--done", "--result", json.dumps(references[0])] if self._has_steps else ["--duplicate"]
        if may_still_be_paid:
            return None
        return ["--not-done"] if self._has_steps else ["--new"]

    def _may_still_be_paid(self, claim):
        may_be_unsent = time.monotonic() < self._resumed_at + PATIENCE
        return may_be_unsent or any(request.claim == claim for request in self._bank.open_requests())

    def _run(self, *arguments):
        result = self._command(*arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout
