"""The error that lists all that a Java client lacks. No test here starts Java."""

import zipfile
from pathlib import Path

import pytest

from jmsclient import ConfigurationError
from jmsclient.transport.registry import parse_url
from jmsclient_jvm.backend import JvmBackend
from jmsclient_jvm.clients import find_client
from jmsclient_jvm.errors import MissingRequirementError
from jmsclient_jvm.requirements import listing_missing_requirements
from tests.support.cli import environment
from tests.support.fork_server import run_python

IBM_MQ = "ibmmq://app:hunter2@127.0.0.1:1/QM1?channel=APP"
WITHOUT_JPYPE = "import sys; sys.modules['jpype'] = None; from jmsclient.cli.main import main; sys.exit(main(sys.argv[1:]))"


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("CLASSPATH", raising=False)


def error_for(url, monkeypatch, *classes):
    """Return the error after Java has missed a class, if Java is installed and `own/all.jar` has `classes`."""
    monkeypatch.setattr("jmsclient_jvm.requirements.find_jvm_library", lambda: "libjvm.so")
    monkeypatch.setattr("jmsclient_jvm.requirements.find_spec", lambda name: name)
    Path("own").mkdir()
    Path("own/damaged.jar").touch()
    with zipfile.ZipFile("own/all.jar", "w") as jar:
        for name in classes:
            jar.writestr(f"{name}.class", "")
    with pytest.raises(ConfigurationError) as raised, listing_missing_requirements(parse_url(url)):
        raise MissingRequirementError("NoClassDefFoundError: Other")
    return str(raised.value)


@pytest.mark.parametrize("command", [("probe",), ("send", "q", "text", "--url")], ids=lambda command: command[0])
def test_one_error_lists_the_extra_the_runtime_and_each_jar(command, tmp_path):
    variables = environment(PATH=str(tmp_path), JAVA_HOME="")
    result = run_python("-c", WITHOUT_JPYPE, *command, f"{IBM_MQ}&classpath=lib", folder=tmp_path, environment=variables)
    (line,) = result.stderr.splitlines()
    expected = ["pip install 'jmsclient[jvm]'", "apt install default-jre-headless", "conda-forge", "`jmsclient jars ibmmq lib`"]
    expected += [jar.file_name for jar in find_client("ibmmq").jars]
    assert [part for part in expected if part not in line] == []
    assert (result.returncode, "hunter2" in line) == (2, False)


@pytest.mark.parametrize(
    ("url", "classes", "expected"),
    [
        (f"{IBM_MQ}&classpath=own", ("com/ibm/mq/MQException", "javax/jms/ConnectionFactory"), "lacks json-20260814.jar; run"),
        ("artemis://host", (), "`jmsclient jars artemis lib`, and put classpath=lib in the URL"),
        ("artemis://host?classpath=own", (), "lacks artemis-jakarta-client-2.58.0.jar and 25 more jars; run"),
        ("openwire://host?classpath=own/*.jar", (), "slf4j-api-2.0.16.jar; run `jmsclient jars openwire own`"),
        ("t3://host?classpath=own", (), "lacks wlthint3client.jar; copy wlthint3client.jar from"),
        ("nsp://host?classpath=own", ("com/pcbsys/nirvana/client/nSession",), "lacks nJMS.jar; copy"),
        ("t3://host?classpath=own,a.jar", ("weblogic/jndi/WLInitialContextFactory",), "(1) classpath entry a.jar matches no"),
        ("jvm:?classpath=a,b", (), "(2) classpath entry b matches no file"),
        ("jvm:?factory=F", (), "the URL has no classpath"),
        ("jvm:?classpath=own", (), "NoClassDefFoundError: Other"),
        (
            "artemis://host?classpath=own",
            ("org/apache/activemq/artemis/jms/client/ActiveMQConnectionFactory",),
            "Other. For a complete set of jars, run `jmsclient jars artemis NEW_FOLDER`",
        ),
    ],
)
def test_error_names_only_the_missing_jars(url, classes, expected, monkeypatch):
    assert expected in error_for(url, monkeypatch, *classes)


def test_error_for_an_old_runtime_names_the_java_version():
    text = (
        "java.lang.UnsupportedClassVersionError: Factory has been compiled by a more recent version of the Java Runtime "
        "(class file version 61.0), this version of the Java Runtime only recognizes class file versions up to 55.0"
    )
    with pytest.raises(ConfigurationError, match="needs Java 17 or later"), listing_missing_requirements(parse_url("artemis://a")):
        raise ConfigurationError(text)


@pytest.mark.slow
def test_error_for_a_folder_without_ibm_client_names_the_command(monkeypatch):
    from jmsclient_jvm.factory import create_factory  # needs JPype

    def unknown_class(name):
        raise TypeError(f"Class {name} is not found")

    monkeypatch.setattr("jpype.JClass", unknown_class)
    Path("lib").mkdir()
    expected = pytest.raises(ConfigurationError, match=r"lacks com.ibm.mq.jakarta.client.* run `.*jars ibmmq lib`")
    with expected, listing_missing_requirements(parse_url(f"{IBM_MQ}&classpath=lib")):
        create_factory("jmsclient_jvm.profiles.ibm_mq:connection_factory", None)


@pytest.mark.slow
def test_backend_serves_the_scheme_of_every_profile():
    from jmsclient_jvm.profiles import PROFILES  # needs JPype

    schemes = {scheme for profile in PROFILES for scheme in profile.schemes}
    assert set(JvmBackend.schemes) == {"jvm", *schemes}
    assert all(map(find_client, schemes))
