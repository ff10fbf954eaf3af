"""Java starts with the user's own options, and a cipher that they disable is named as the cause."""

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.launching import need

pytestmark = pytest.mark.real
START = "import jpype, jmsclient_jvm.runtime as runtime; runtime.start_jvm(['.'])\n"
HANDSHAKE = """
from jmsclient_jvm.tls.failures import tls_problem
jpype.java.security.Security.setProperty("jdk.tls.disabledAlgorithms", cipher := "TLS_RSA_WITH_AES_256_CBC_SHA256")
engine = jpype.JClass("javax.net.ssl.SSLContext").getDefault().createSSLEngine()
engine.setUseClientMode(True)
engine.setEnabledCipherSuites([cipher])
try:
    engine.beginHandshake()
except jpype.JException as error:
    print(tls_problem(error, None))
"""


@pytest.mark.parametrize(
    ("variable", "options", "megabytes"), [("_JAVA_OPTIONS", "-Xmx64m -XX:+UseG1GC", 32), ("JAVA_TOOL_OPTIONS", "-Xms48m", 48)]
)
def test_heap_and_collector_of_the_environment_win(tmp_path, variable, options, megabytes):
    need("java")
    report = "print(jpype.java.lang.management.ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getInit() >> 20)"
    assert int(Deployment("", tmp_path, **{variable: options}).python("-c", START + report)) == megabytes


def test_disabled_cipher_is_named_with_its_remedies(tmp_path):
    need("java")
    assert "(SSLCIPH on IBM MQ), or edit jdk.tls.disabledAlgorithms" in Deployment("", tmp_path).python("-c", START + HANDSHAKE)
