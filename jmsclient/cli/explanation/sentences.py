"""Every sentence that `jmsclient explain` can say about a trigger, and the outcome that it promises.

The tests provoke each sentence on a running worker and compare the outcome, so a new sentence needs a provocation too.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, StrEnum, auto, unique
from typing import NamedTuple


class Mark(StrEnum):
    """What can go wrong in a situation."""

    LOST = "LOST"
    TWICE = "TWICE"
    BLOCKS = "BLOCKS"


class Risk(NamedTuple):
    """A mark, and the setting that decides about it."""

    mark: Mark
    setting: str


class Consequence(Enum):
    """What a running worker can be seen to do."""

    RUNS = auto()
    RUNS_AGAIN = auto()
    SKIPPED = auto()
    ANSWERED = auto()
    RESOLVED = auto()
    PARKED = auto()
    DEAD_LETTERED = auto()
    DROPPED = auto()
    LOST = auto()
    KEEPS_RETURNING = auto()
    WAITS = auto()
    PAUSES = auto()
    SHARED = auto()
    """Other messages than the one that caused the situation have its outcome too."""
    SENT_ONCE = auto()
    SENT_TWICE = auto()
    UNSENT = auto()
    IN_ORDER = auto()
    OVERTAKEN = auto()
    KEPT = auto()
    """The broker keeps a buffered message."""


PHRASES = {
    Consequence.RUNS_AGAIN: "runs again",
    Consequence.RESOLVED: "goes to the resolver",
    Consequence.PARKED: "is parked",
    Consequence.DEAD_LETTERED: "goes to {error_queue}",
    Consequence.DROPPED: "is dropped",
    Consequence.LOST: "is lost",
    Consequence.KEEPS_RETURNING: "keeps returning, unless the broker or max_deliveries removes it",
}
"""The words for `{fate}`, for each outcome that a sentence can leave open."""


@unique
class Sentence(Enum):
    """A text, and its possible outcomes. A text with `{fate}` gets its outcomes from a `Fate` instead."""

    def __init__(self, template: str, *outcomes: Consequence) -> None:
        self.template = template
        self.outcomes = outcomes

    REPEAT_UNCHECKED = "No history checks {message}, so it runs again.", Consequence.RUNS_AGAIN
    REPEAT_SKIPPED = "For {duration}, workers that share the history skip a message with the same {key}.", Consequence.SKIPPED
    REPEAT_ANSWERED = "They call {on_duplicate} instead.", Consequence.ANSWERED
    REPEAT_CHANGED = "With another body, {message} {fate}."
    REPEAT_WHILE_RUNNING = "If the first one is still running, {message} {fate}."
    REPEAT_WITHOUT_UUID = "Without a uuid, it runs again.", Consequence.RUNS_AGAIN
    REPEAT_ELSEWHERE = "After a restart or in another process, it runs again.", Consequence.RUNS_AGAIN

    KILLED = "{message} {fate}."
    KILLED_IN_TRANSACTION = "Its SQL is rolled back, but its other effects stay.", Consequence.RUNS_AGAIN
    KILLED_IN_GROUP = "That can affect {count} messages per handler.", Consequence.SHARED
    KILLED_WITH_BUFFER = "The same can happen to buffered messages (depends on the broker).", Consequence.SHARED, Consequence.KEPT

    RESOLVER_NEW = "NEW runs the message, although a request of the earlier run may still arrive.", Consequence.RUNS_AGAIN
    RESOLVER_DUPLICATE = "DUPLICATE skips it.", Consequence.SKIPPED
    RESOLVER_MAY_LOSE_SENDS = "After DUPLICATE for a crashed run, {message} {fate}, unless completed calls have never sent."
    RESOLVER_DOUBTS = "If it raises InDoubtError, {message} {fate}."
    RESOLVER_UNSURE = "Otherwise {message} {fate}."
    RESOLVER_PAUSES = "A TransientError pauses the trigger until {resumption}.", Consequence.PAUSES

    RETRIED = "After {errors}, the whole handler runs again, up to {times} in about {duration}.", Consequence.RUNS_AGAIN
    CLIENT_RETRIED = "A client's timeout, cut connection or failure to connect is retried too.", Consequence.RUNS_AGAIN
    CLIENT_EXHAUSTED = "After the last retry of such an error, {message} {fate}."
    EXHAUSTED = "Then, or after other errors, {message} {fate}."
    EXHAUSTED_BY_ANY = "Then {message} {fate}."
    EXHAUSTED_PAUSES = (
        "Then the trigger pauses until {resumption}, and tries again, so one message that always fails holds up all others.",
        Consequence.PAUSES,
    )
    ERROR_PAUSES = (
        "After {errors}, the trigger pauses until {resumption}, and tries again, "
        "so one message that always fails holds up all others.",
        Consequence.PAUSES,
    )
    INTERRUPTED = "After InDoubtError, timeouts or cut connections, {message} {fate}."
    INTERRUPTED_PAUSES = "A plain TimeoutError or ConnectionError also pauses the trigger until {resumption}.", Consequence.PAUSES
    OTHER_ERROR = "After other errors, {message} {fate}."
    NOT_RETRIED = "No retry is set, so {message} {fate}."
    BATCH_FAILS = "An error fails the whole batch.", Consequence.SHARED
    BATCH_SPLITS = "A failed batch is rolled back, and each of its messages first runs again alone.", Consequence.RUNS_AGAIN
    DOUBT_REPORTED = "After InDoubtError, {message} {fate}."
    FAILURES_PAUSE = "After {count} in a row, the trigger pauses until {resumption}.", Consequence.PAUSES
    TRIAL = (
        "If their outcomes were unknown, it then runs one message at a time until a call has a known outcome. "
        "A client's timeout counts for that only inside a step.",
        Consequence.WAITS,
    )

    STEP_PARKED = (
        "Inside delivery.once, an unknown outcome parks the message, which needs a person unless the step has a lookup.",
        Consequence.PARKED,
    )
    STEP_KILLED = "So does a kill.", Consequence.PARKED
    STEP_RERUN = (
        "With a lookup, the worker runs the handler again until the step is settled, and repeats the code outside the steps.",
        Consequence.RUNS_AGAIN,
    )
    STEP_TIMED_OUT = "The same holds after a timeout inside a step.", Consequence.RUNS_AGAIN
    STEP_GROUPED = "A message with a JMSXGroupID always needs a person, unless you set order_by.", Consequence.PARKED

    HANG_UNLIMITED = "The call has no time limit, so its message waits for ever.", Consequence.WAITS
    HANG_ABANDONED = "After {duration}, {message} {fate}, but the call keeps running."
    HANG_CANCELLED = "After {duration}, the call is cancelled, and {message} {fate}."
    HANG_RETRIED = (
        "After {duration}, the call is cancelled, and is tried again as after a temporary error.",
        Consequence.RUNS_AGAIN,
    )
    HANG_ON_THREAD = "If the call waits for a thread, which keeps running, {message} {fate}."
    HANG_PAUSES = "A call with an unknown outcome also pauses the trigger until {resumption}.", Consequence.PAUSES
    HANG_LOCKS = "Until the call ends, its database locks can stop other work.", Consequence.WAITS
    HANG_SPLITS = "If a batch hangs, each of its messages first runs again alone.", Consequence.RUNS_AGAIN

    INVALID = "Instead of running, {message} {fate}."
    INVALID_RETRIED = "The handler is not called, but retry covers this error. Afterwards {message} {fate}."
    INVALID_PAUSES = "The handler is not called, but retry covers this error, so the trigger pauses.", Consequence.PAUSES
    INVALID_KEY = "A message without {key} goes to {error_queue}.", Consequence.DEAD_LETTERED
    OVER_LIMIT = "Beyond the delivery limit of {count}, {message} {fate} instead of running again."

    OUTAGE_WAITS = "Messages wait until it is back.", Consequence.WAITS
    OUTAGE_UNCHECKED = "{message} runs unchecked, even if it is a repeat.", Consequence.RUNS_AGAIN
    OUTAGE_DOUBTED = "Even a new message is In Doubt, so {message} {fate}."
    LOSS_PARKED = "Parked messages are lost.", Consequence.LOST
    LOSS_OUTBOX = "So are the outbox's unsent messages.", Consequence.UNSENT
    LOSS_HOLDS = "If a running worker finds Redis emptied, the trigger waits until you resume it.", Consequence.PAUSES
    LOSS_REPEAT = "Repeats run again.", Consequence.RUNS_AGAIN
    LOSS_REDELIVERY = "On a redelivery, {message} {fate}."

    STOP_RUNNING = "Running handlers get {duration}, then count as killed."
    STOP_BUFFERED = "Buffered messages run or return to the broker.", Consequence.KEPT, Consequence.RUNS
    STOP_RETURNED = "Returned messages can count as killed too (depends on the broker).", Consequence.SHARED, Consequence.KEPT
    STOP_UNSUBSCRIBED = "Buffered messages can be lost.", Consequence.LOST, Consequence.RUNS
    STOP_DELIVERS_ALL = (
        "Messages that were read ahead all finish first, however long that takes, so a kill before then loses them.",
        Consequence.RUNS,
    )
    STOP_CUTS_SHORT = "Messages that were read ahead are lost unless they run in that time.", Consequence.LOST
    STOP_DISCARDS = "Messages that were read ahead are discarded.", Consequence.LOST

    SENT_AGAIN = "They leave after the handler returns, so a rerun after a kill can repeat them.", Consequence.SENT_TWICE
    SENT_PERHAPS = (
        "They leave after the handler returns, so a kill can lose them, and a rerun repeats them.",
        Consequence.UNSENT,
    )
    SENT_IN_TRANSACTION = (
        "They are committed together with the acknowledgement, which needs transactions (depends on the broker).",
        Consequence.SENT_ONCE,
    )
    SENT_FROM_OUTBOX = (
        "They are stored when the handler returns, and then sent. A kill can send one twice, with the same uuid.",
        Consequence.SENT_TWICE,
    )
    SENT_FROM_MEMORY = "They are stored in memory, so a kill loses the unsent ones.", Consequence.UNSENT
    NEVER_SENT = "If a killed message does not run again, its messages are never sent.", Consequence.UNSENT

    ORDER_NONE = "Messages can overtake each other.", Consequence.OVERTAKEN
    ORDER_SERIAL = "A single process keeps the order.", Consequence.IN_ORDER
    ORDER_KEYED = "A single process keeps the order for each {order_key}.", Consequence.IN_ORDER
    ORDER_SET_ASIDE = "Later messages overtake a parked or dead-lettered one.", Consequence.OVERTAKEN
    ORDER_HELD = "If a message is parked for a step, the later ones of that order wait behind it.", Consequence.IN_ORDER
    ORDER_OTHERS_SET_ASIDE = "They overtake any other parked or dead-lettered one.", Consequence.OVERTAKEN
    ORDER_ELECTED = (
        "Replicas elect one active consumer. If they cannot (depends on the broker), it holds only within one worker.",
        Consequence.IN_ORDER,
        Consequence.OVERTAKEN,
    )
    ORDER_REPLICAS = (
        "It holds only within one worker, except with an exclusive queue, a single active consumer or JMSXGroupID "
        "on one node (depends on the broker).",
        Consequence.IN_ORDER,
        Consequence.OVERTAKEN,
    )
    ORDER_NO_REPLICAS = "Several processes keep no order.", Consequence.OVERTAKEN

    TOPIC_MISSED = "The trigger never gets the messages that are published meanwhile.", Consequence.LOST
    TOPIC_KEPT = "The subscription {subscription} keeps the messages.", Consequence.KEPT
    TOPIC_NOT_YET = "Those published before the worker's first start are lost.", Consequence.LOST
    TOPIC_COPIES = "Each running process gets its own copy of {message}, and runs it.", Consequence.RUNS_AGAIN

    READ_AHEAD_ON = (
        "On, unless the queue forbids it (depends on the broker). A kill loses up to {count} buffered non-persistent messages.",
        Consequence.LOST,
    )
    READ_AHEAD_BY_QUEUE = (
        "Off, unless an IBM MQ or embedded queue turns it on (depends on the broker). "
        "Then a kill or a stop can lose non-persistent messages.",
        Consequence.KEPT,
        Consequence.LOST,
    )
    READ_AHEAD_OFF = "Off.", Consequence.KEPT
    READ_AHEAD_NEEDS_OPT_IN = 'Off, because a trigger with a history also needs non_persistent="read_ahead".', Consequence.KEPT
    READ_AHEAD_REFUSED = "Off, because {refusal}.", Consequence.KEPT


@dataclass(frozen=True, slots=True)
class Fate:
    """What becomes of a message. With several outcomes, `depends_on` names what chooses among them."""

    outcomes: tuple[Consequence, ...]
    risks: tuple[Risk, ...] = ()
    depends_on: str = ""

    def or_else(self, other: Fate, depends_on: str) -> Fate:
        """Return the fate of a message that has either this fate or the other one."""
        outcomes = tuple(dict.fromkeys(self.outcomes + other.outcomes))
        return Fate(outcomes, self.risks + other.risks, depends_on if len(outcomes) > 1 else "")

    @property
    def template(self) -> str:
        """The words for `{fate}`."""
        phrases = ", or ".join(PHRASES[outcome] for outcome in self.outcomes)
        return f"{phrases} (depends on {self.depends_on})" if self.depends_on else phrases


@dataclass(frozen=True, slots=True)
class Statement:
    """A sentence about one trigger, with the numbers that it quotes."""

    sentence: Sentence
    fate: Fate
    count: int = 0
    seconds: float = 0.0


def say(sentence: Sentence, *risks: Risk, count: int = 0, seconds: float = 0.0) -> Statement:
    """Return the statement of a sentence that has its own outcomes."""
    return Statement(sentence, Fate(sentence.outcomes, risks), count, seconds)
