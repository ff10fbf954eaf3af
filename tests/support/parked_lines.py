"""Writes the records of a trigger that reruns its parked messages into a history, as its worker would."""

from jmsclient.history import Claim, Park, lines
from jmsclient.history.steps import Ledger, StoredStep
from jmsclient.history.trigger_records import TriggerFacts, TriggerRecord
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode

ENVELOPE = encode(PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1", destination="queue:///parcels"))
UNKNOWN = StoredStep("doubted", 86400.0, note="ended with TimeoutError")
NOT_FOUND = UNKNOWN._replace(after=600.0, missing_for=0.0)
DONE = StoredStep("done", 86400.0)


class ParkedLines:
    """The trigger `ship`. A message such as `a2` has the order key `a`."""

    def __init__(self, history, scope="in line"):
        self.history = history
        record = TriggerRecord(history.notices, "ship", history_ttl=600.0, lease=30.0, wall=lambda: 0.0, rerun_scope=scope)
        record.announce(TriggerFacts())

    def join(self, *ids):
        for id_ in ids:
            lines.run_together(self.history, [lines.join("ship", lines.unread_line(id_[0]).id, (id_, "uuid"))])

    def park(self, *ids, reason):
        self.history.exchange(
            [Park(trigger="ship", id=id_, source="uuid", token="t", envelope=ENVELOPE, reason=reason) for id_ in ids]
        )

    def head(self, id_, step=UNKNOWN):
        self.history.exchange([Ledger(steps={"book": step}).replacement("ship", id_)])
        self.join(id_)
        self.park(id_, reason="step")

    def followers(self, *ids):
        self.join(*ids)
        self.park(*ids, reason="behind")

    def kill_run(self, id_, decided_by):
        """Decide a message as New, and leave the claim of a worker that has died in its run."""
        self.history.decide("ship", id_, "new", decided_by)
        self.history.exchange([Claim(trigger="ship", id=id_, source="uuid", token="killed", lease=0.0, decided=True)])

    def undecided(self):
        return [parked.id for parked in self.history.in_doubt("ship")]
