"""The authors and the notes that releases have stored keep their meaning, so this file writes them out."""

import pytest

from jmsclient.history.authors import Author, author_of
from jmsclient.history.step_notes import StepDoubt
from jmsclient.history.steps import StoredStep


@pytest.mark.parametrize(
    ("decided_by", "author"),
    [
        (None, None),
        ("", Author.PERSON),
        ("ada@host", Author.PERSON),
        ("jmsclient", Author.PERSON),
        ("ada@host (drop)", Author.DROP),
        ("jmsclient (rerun)", Author.RERUN),
        ("jmsclient (next in line)", Author.NEXT_IN_LINE),
        ("join", Author.JOIN),
        ("its lookup", Author.LOOKUP),
    ],
)
def test_stored_author_is_decoded(decided_by, author):
    assert author_of(decided_by) is author


@pytest.mark.rule("TR-87")
@pytest.mark.parametrize(
    ("state", "note", "doubt"),
    [
        ("doubted", "ended with TimeoutError: no answer", StepDoubt.ERROR),
        ("doubted", "ended with ValueError: was not called, because", StepDoubt.ERROR),
        ("doubted", "was not called in this run and has no record, but an earlier run's record may be lost", StepDoubt.LOST_RECORD),
        ("doubted", "was not called, because an earlier run had the step 'pay'", StepDoubt.UNCALLED),
        ("doubted", "was recorded for a message with this key and another body", StepDoubt.OTHER),
        ("doubted", None, StepDoubt.OTHER),
        ("unstored", "ended with TimeoutError", None),
        ("started", None, None),
    ],
)
def test_stored_note_is_decoded(state, note, doubt):
    assert StoredStep(state, 1.0, note=note).doubt is doubt
