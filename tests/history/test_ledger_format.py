"""The stored form of a message's steps stays readable, and an unknown one is never taken for an empty one (TR-87)."""

import pytest

from jmsclient import IllegalStateError
from jmsclient.history import Entry, State
from jmsclient.history.steps import Ledger, StoredStep

pytestmark = pytest.mark.rule("TR-87")
FORMAT_1 = (
    '[1,7,"0123456789abcdef",true,{"reserve":["done",1.5,0],"pay":["started",2.5,null,"run-1",true],'
    '"book":["done",3.5,"é",null,false,null,"on call"]}]'
).encode()
STEPS = {
    "reserve": StoredStep("done", 1.5, 0),
    "pay": StoredStep("started", 2.5, run="run-1", needs_result=True),
    "book": StoredStep("done", 3.5, "é", decided_by="on call"),
}


def test_format_1_is_read_and_written():
    ledger = Ledger.of(Entry(state=State.RECORD, token="t", value=FORMAT_1))
    assert ledger == Ledger(steps=STEPS, body="0123456789abcdef", has_gaps=True, revision=7, token="t")
    assert ledger.replacement("pay", "17").value == FORMAT_1.replace(b"[1,7,", b"[1,8,")


@pytest.mark.parametrize("value", [None, b"", b"\xff", b"{}", b"[2,1,null,false,{}]", b'[1,1,null,false,{"pay":[]}]'])
def test_unknown_format_is_refused(value):
    with pytest.raises(IllegalStateError, match="does not know"):
        Ledger.of(Entry(state=State.RECORD, value=value))
