"""Properties of Java beans are set from text."""

import os

import pytest
from jpype import JClass

import jmsclient
from jmsclient_jvm.beans import set_property


@pytest.fixture(scope="module", autouse=True)
def _running_java():
    with jmsclient.connect(os.environ["JVM_URL"]):
        yield


def test_dotted_name_reaches_a_nested_bean():
    bean = JClass("java.text.SimpleDateFormat")()
    set_property(bean, "calendar.LENIENT", "no")
    assert not bean.getCalendar().isLenient()


def test_name_without_a_setter_goes_to_set_property():
    bean = JClass("java.util.Properties")()
    set_property(bean, "a.b", "1")
    assert bean.getProperty("a.b") == "1"


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("prority", "1", "java.lang.Thread has no property 'prority'; did you mean Priority"),
        ("brokerURL", "x", "vendor's documentation; artemis:// needs a client from"),
        ("priority", "high", "'priority' of java.lang.Thread needs a value of type int"),
        ("priority", "99", "was refused with IllegalArgumentException"),
        ("contextClassLoader", "x", "cannot be set from text"),
    ],
)
def test_refused_property_is_explained(name, text, problem):
    with pytest.raises(jmsclient.ConfigurationError, match=problem):
        set_property(JClass("java.lang.Thread")(), name, text)
