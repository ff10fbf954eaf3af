"""The pytest class that runs all checks of the `DocumentHistory` contract."""

from jmsclient.testing.history_conformance.decision_checks import DecisionChecks
from jmsclient.testing.history_conformance.entry_checks import EntryChecks
from jmsclient.testing.history_conformance.listing_checks import ListingChecks
from jmsclient.testing.history_conformance.parking_checks import ParkingChecks
from jmsclient.testing.history_conformance.record_checks import RecordChecks


class HistoryConformanceSuite(EntryChecks, ParkingChecks, DecisionChecks, ListingChecks, RecordChecks):
    """The base class of a history store's conformance tests.

    Subclass it in a test module, under a name that pytest collects. Provide a fixture `history` that yields an empty history, for
    example one with a new namespace, and closes it afterwards.
    """
