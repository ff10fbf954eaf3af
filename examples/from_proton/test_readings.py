"""Run with `pytest examples/from_proton`. No broker is needed."""

from unittest.mock import Mock

import pytest
from readings import drain

from jmsclient.testing import Jms


def test_second_run_resumes_at_the_failed_reading(jms: Jms) -> None:
    for reading in ("20.1", "20.4", "20.9"):
        jms.send("readings", reading)
    with pytest.raises(OSError, match="disk full"):
        drain(jms.url, Mock(side_effect=[None, OSError("disk full")]))

    stored: list[object] = []
    drain(jms.url, stored.append, timeout=0)
    assert stored == ["20.4", "20.9"]
    assert jms.messages("readings") == []
