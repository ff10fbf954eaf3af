"""`jmsclient config` shows where each value comes from."""

import pytest


@pytest.mark.parametrize(("namespace", "text"), [("payments", "; also set by"), ("billing", "; overrides")])
def test_only_a_different_value_is_shown_as_overridden(jmsclient, namespace, text):
    jmsclient.write("app.py", "import jmsclient\nworker = jmsclient.Worker('embedded:', name='payments')")
    assert f"{text} JMSCLIENT_NAMESPACE" in jmsclient("config", "app:worker", JMSCLIENT_NAMESPACE=namespace).stdout
