"""Records a person's decision about a parked message (TR-34)."""

from __future__ import annotations

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError, IllegalStateError
from jmsclient.history.commands import Decide, Status
from jmsclient.history.contract import HistoryStore
from jmsclient.history.ids import stored_id, stored_id_from_listing


def decide_message(history: HistoryStore, trigger: str, id_: str, status: Status | str, by: str, *, source: str | None) -> None:
    """Check and store the decision, as `DocumentHistory.decide` describes."""
    decision = getattr(status, "value", status)
    if decision not in ("new", "duplicate"):
        raise ConfigurationError(f"status={status!r}: expected Status.NEW (run it) or Status.DUPLICATE (it was done)")
    if not by:
        raise ConfigurationError("by='': specify who decides; the name is stored with the message")
    if source is None:
        listed = history.find_parked(id_, trigger)
        sources = sorted({parked.source for parked in listed})
        if len(sources) > 1:
            raise ConfigurationError(f"{id_!r} is parked under {len(sources)} id sources; give source= ({', '.join(sources)})")
        if listed:
            id_, source = listed[0].id, listed[0].source
    for id_form in dict.fromkeys((stored_id_from_listing(id_), stored_id(id_))):
        command = Decide(trigger=trigger, id=id_form, source=source or "JMSMessageID", token="", decision=decision, by=by)
        if history.exchange([command])[0].done:
            return
    raise IllegalStateError(
        f"no message {id_!r} of trigger {display_name(trigger)!r} is In Doubt: it may have been settled meanwhile"
    )
