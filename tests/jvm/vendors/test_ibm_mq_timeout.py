"""Where a user can set the connect timeout of IBM's real client. Each case has a process, because the client reads it once."""

import socket
from pathlib import Path

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.launching import compiled

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600)]

HERE = Path(__file__).parent
PROPERTY = "com.ibm.mq.cfg.TCP.Connect_Timeout"
INI = "TCP:\n   Connect_Timeout=1\n"
PROGRAM = f"""
import os, sys, jpype, jmsclient
try:
    jmsclient.connect(os.environ["JVM_URL"], request_timeout=100)
except jmsclient.ConnectionLostError as error:
    print(error)
print(jpype.java.lang.System.getProperty({PROPERTY!r}))
"""


@pytest.fixture
def dead_port():
    """Yield a port whose backlog is full, so that an attempt to connect gets no answer."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, socket.create_connection(server.getsockname()):
        yield server.getsockname()[1]


def connect_in(folder, url, files=(), variables=(), option=""):
    """Return the error of an attempt to connect, and the Java property afterwards. `@` in a setting stands for the folder."""
    for name, text in dict(files).items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    settings = {"JMSCLIENT_JVM_OPTIONS": f"-XX:TieredStopAtLevel=1 -Duser.home=@/home {option}", **dict(variables)}
    settings = {name: value.replace("@", str(folder)) for name, value in settings.items()}
    jars = compiled(HERE / "pom.xml", HERE / "WebLogicStandIn.java", "vendor-clients").split(":")
    classpath = ":".join([str(folder), *(jar for jar in jars if "jakarta" not in Path(jar).name)])
    with Deployment(url, folder, CLASSPATH=classpath, **settings) as deployment:
        return deployment.python("-c", PROGRAM).splitlines()


def test_client_gives_up_a_dead_host_by_default(tmp_path, dead_port):
    ignored = {"mqclient.ini": "TCP:\n   KeepAlive=YES\n", "home/mqclient.ini": "TCP:\n   Connect_Timeout=0\n"}
    error, value = connect_in(tmp_path, f"ibmmq://127.0.0.1:{dead_port}/QM1?channel=A", ignored)
    assert (error.startswith("IBM MQ reason 2538 "), value) == (True, "10")


SETTINGS = {
    "option": ({}, {}, f"-D{PROPERTY}=1"),
    "JAVA_TOOL_OPTIONS": ({}, {"JAVA_TOOL_OPTIONS": f"-D{PROPERTY}=1"}, ""),
    "working folder": ({"mqclient.ini": INI}, {"MQCLNTCF": "@/missing.ini"}, ""),
    "home": ({"home/mqclient.ini": INI}, {}, ""),
    "MQ_DATA_PATH": ({"data/mqclient.ini": INI}, {"MQ_DATA_PATH": "@/data"}, ""),
    "MQCLNTCF": ({"my client.ini": INI}, {"MQCLNTCF": "@/my client.ini"}, ""),
    "MQCLNTCF as URL": ({"my client.ini": INI}, {}, "-Dcom.ibm.mq.cfg.MQCLNTCF=file://@/my%20client.ini"),
    "MQCLNTCF as URL with a space": ({"my client.ini": INI}, {"MQCLNTCF": "file://@/my client.ini"}, ""),
    "jms.config": ({"my.config": f"{PROPERTY}=1"}, {}, "-Dcom.ibm.msg.client.config.location=file:@/my.config"),
    "META-INF": ({"META-INF/jms.config": f"{PROPERTY}=1"}, {}, ""),
}


@pytest.mark.parametrize("place", SETTINGS)
def test_users_timeout_is_kept(tmp_path, dead_port, place):
    error, value = connect_in(tmp_path, f"ibmmq://127.0.0.1:{dead_port}/QM1?channel=A", *SETTINGS[place])
    assert error.startswith("IBM MQ reason 2538 ")  # without any timeout, request_timeout would end the attempt
    assert value == ("1" if place in ("option", "JAVA_TOOL_OPTIONS") else "None")


BINDINGS = """
cf/ClassName=com.ibm.mq.jms.MQConnectionFactory
cf/FactoryName=com.ibm.mq.jms.MQConnectionFactoryFactory
"""
ADDRESSES = {"VER": 7, "TRAN": 1, "QMGR": "QM1", "CHAN": "A", "HOST": "127.0.0.1"}


@pytest.mark.parametrize("source", ["JNDI", "class"])
def test_factory_from_elsewhere_gets_the_default_too(tmp_path, dead_port, source):
    bindings = BINDINGS + "".join(
        f"cf/RefAddr/{index}/Type={name}\ncf/RefAddr/{index}/Content={value}\ncf/RefAddr/{index}/Encoding=String\n"
        for index, (name, value) in enumerate({**ADDRESSES, "PORT": dead_port}.items())
    )
    setters = f"set.transportType=1&set.channel=A&set.hostName=127.0.0.1&set.port={dead_port}"
    urls = {"JNDI": "ibmmq://?bindings=.&factory=cf", "class": f"jvm:?factory=com.ibm.mq.jms.MQConnectionFactory&{setters}"}
    error, value = connect_in(tmp_path, urls[source], {".bindings": bindings})
    assert (error.startswith("IBM MQ reason 2538 "), f"({dead_port})" in error, value) == (True, True, "10")
