"""`jmsclient jars`, against a repository on this machine and a stand-in for `mvn`, and the backend's own jars."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import threading
import zipfile
from base64 import b64encode
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import quote

import pytest

from jmsclient.cli.main import main
from jmsclient.transport.registry import parse_url
from jmsclient_jvm import clients, download
from jmsclient_jvm.clients import CLIENTS, Jar, JavaClient
from jmsclient_jvm.settings import expand_classpath
from tests.jvm.deployment import Deployment
from tests.support import versions
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, fetch
from tests.support.brokers.launching import conda_prefix

PINNED = {client.names[0]: client for client in CLIENTS if not client.installation}
FILES = ["api-1.0.jar", "client-1.0.jar"]
ROUND_TRIP = """
import sys, jmsclient
with jmsclient.connect(sys.argv[1]) as connection:
    connection.send("orders", "tea")
    print(connection.create_session().create_consumer("orders").receive_body(str, 30))
"""


class Repository(SimpleHTTPRequestHandler):
    def log_request(self, *_):
        self.server.requests.append((self.path, self.headers["Authorization"]))

    def log_error(self, *_):
        pass


@pytest.fixture
def published(tmp_path, monkeypatch):
    """Make `example` a known client, and return its files in the folder `repository`."""
    files, jars = [], []
    for name in ("client", "api"):
        file = tmp_path / f"repository/com/example/{name}/1.0/{name}-1.0.jar"
        file.parent.mkdir(parents=True)
        with zipfile.ZipFile(file, "w") as archive:
            for member in (f"{name}/Main.class", f"{name}/Helper.class", "META-INF/versions/9/module-info.class"):
                archive.writestr(member, "")
            archive.writestr("META-INF/MANIFEST.MF", "")
        digest = hashlib.sha256(file.read_bytes()).hexdigest()
        pin = {"version": "1.0", "sha256": digest, "earlier_versions": ("0.9",)}
        jars.append(Jar(group="com.example", artifact=name, classes=(f"{name}.Main",), **pin))
        files.append(file)
    example = JavaClient(names=("example",), jars=tuple(jars), licence="the Example Licence")
    monkeypatch.setattr(clients, "CLIENTS", (*CLIENTS, example))
    return files


@pytest.fixture
def server(published, tmp_path):
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Repository, directory=tmp_path)) as server:
        server.requests, server.url = [], f"http://127.0.0.1:{server.server_port}/repository/"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def lib(tmp_path):
    return tmp_path / "my lib"


@pytest.fixture
def jars(lib, tmp_path, capsys, monkeypatch):
    """Return a function that runs the command, by default without `mvn`, and returns its standard error."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def run(*options, client="example", code=0):
        assert main(["jars", client, str(lib), *options]) == code
        return capsys.readouterr().err

    return run


def names(folder):
    return sorted(file.name for file in folder.iterdir())


def test_second_run_downloads_nothing(jars, server, lib):
    progress = jars("--repository", server.url)
    assert "the Example Licence" in progress
    assert "downloading api-1.0.jar (2 of 2)" in progress
    assert "downloading" not in jars("--repository", server.url) + jars()
    assert (names(lib), len(server.requests)) == (FILES, 2)


def test_one_wrong_sum_discards_the_whole_download(jars, server, published, lib):
    content = published[1].read_bytes()
    published[1].write_bytes(content[:-1])
    assert "api-1.0.jar has the SHA-256 sum" in jars("--repository", server.url, code=1)
    assert names(lib) == []
    published[1].write_bytes(content)
    assert "(2 of 2)" in jars("--repository", server.url)
    assert names(lib) == FILES


@pytest.mark.parametrize(("step", "left"), [("urlopen", []), ("replace", ["api-1.0.jar"])])
def test_interrupted_run_leaves_no_client_and_the_next_run_completes_it(jars, server, lib, monkeypatch, step, left):
    owner = download if step == "urlopen" else Path
    calls = iter([getattr(owner, step), Mock(side_effect=KeyboardInterrupt)])
    with monkeypatch.context() as patch:
        patch.setattr(owner, step, lambda *arguments, **options: next(calls)(*arguments, **options))
        with pytest.raises(KeyboardInterrupt):
            download.download_client("example", lib, server.url, print)
    assert names(lib) == left
    jars("--repository", server.url)
    assert names(lib) == FILES


def test_folder_with_the_earlier_bundle_stays_unchanged_until_it_is_deleted(jars, server, lib, monkeypatch):
    bundle = Jar(artifact="client-all", version="0.8", sha256=hashlib.sha256(b"bundle").hexdigest())
    monkeypatch.setattr(clients, "CLIENTS", (replace(clients.find_client("example"), earlier_bundle=bundle),))
    lib.mkdir()
    (lib / bundle.file_name).write_bytes(b"bundle")
    for options in ((), ("--repository", server.url)):
        assert re.search("To upgrade to 1.0, run `.*jars example NEW_FOLDER` .* or delete the old jar", jars(*options))
    (lib / bundle.file_name).write_bytes(b"damaged")
    assert re.search("SHA-256 sum .* delete it", jars("--repository", server.url, code=1))
    assert (names(lib), server.requests) == ([bundle.file_name], [])
    (lib / bundle.file_name).unlink()
    jars("--repository", server.url)
    assert names(lib) == FILES


@pytest.mark.parametrize(
    ("name", "member", "is_reported"),
    [
        ("other.jar", "api/Helper.class", True),
        ("other.jar", "META-INF/versions/9/module-info.class", False),
        ("other.jar", "META-INF/MANIFEST.MF", False),
        (PINNED["ibmmq"].jars[1].file_name, "api/Main.class", False),
    ],
)
def test_jar_of_another_client_is_reported_if_it_is_untested_and_shares_a_class(jars, server, lib, name, member, is_reported):
    lib.mkdir()
    with zipfile.ZipFile(lib / name, "w") as archive:
        archive.writestr(member, "")
    assert (f"{name} has classes of" in jars("--repository", server.url)) == is_reported
    assert names(lib) == sorted([*FILES, name])


def test_present_file_with_wrong_sum_is_reported_and_kept(jars, published, lib):
    lib.mkdir()
    (lib / FILES[0]).write_text("patched")
    assert re.search("SHA-256 sum .* delete it", jars(code=1))
    assert (lib / FILES[0]).read_text() == "patched"


def test_other_version_in_the_folder_is_reported(jars, published, lib, tmp_path):
    lib.mkdir()
    (lib / "client-0.9.jar").write_bytes(published[0].read_bytes())
    assert "client-0.9.jar has classes of client-1.0.jar" in jars("--repository", (tmp_path / "repository").as_uri())


@pytest.mark.parametrize("has_repository", [False, True])
def test_failed_download_is_only_a_warning_if_an_earlier_release_filled_the_folder(jars, published, lib, has_repository):
    options = ("--repository", (lib / "nothing").as_uri()) if has_repository else ()
    lib.mkdir()
    shutil.copy(published[0], lib / "client-0.9.jar")
    assert "older client" not in jars(*options, code=1 if has_repository else 2)
    shutil.copy(published[1], lib)
    assert re.findall("warning: .*(keeps an older client|keep only one)", jars(*options)) == ["keeps an older client"]
    assert names(lib) == ["api-1.0.jar", "client-0.9.jar"]


def test_wrong_sum_is_an_error_even_if_an_earlier_release_filled_the_folder(jars, published, lib, tmp_path):
    lib.mkdir()
    shutil.copy(published[0], lib / "client-0.9.jar")
    shutil.copy(published[1], lib)
    published[0].write_bytes(b"another jar")
    assert "SHA-256" in jars("--repository", (tmp_path / "repository").as_uri(), code=1)


def test_password_is_sent_but_never_shown(jars, server, published):
    published[1].unlink()
    error = jars("--repository", server.url.replace("//", "//app:hunter2%40@"), code=1)
    assert "api-1.0.jar: HTTP Error 404" in error
    assert "hunter2" not in error
    assert {header for _, header in server.requests} == {f"Basic {b64encode(b'app:hunter2@').decode()}"}


@pytest.mark.parametrize(
    ("client", "options", "advice"),
    [
        ("ibm", (), "use one of ibmmq, artemis, openwire"),
        ("weblogic", (), "copy wlthint3client.jar"),
        ("universal-messaging", (), "copy nClient.jar, nJMS.jar"),
        ("ibmmq", (), "apt install default-jre-headless maven"),
        *(("ibmmq", ("--repository", url), "expected https://") for url in ("", "lib", "http://[", "http://a:b/c@127.0.0.1")),
    ],
)
def test_refusal_names_the_remedy_and_creates_nothing(jars, lib, client, options, advice):
    assert advice in jars(*options, client=client, code=2)
    assert not lib.exists()


@pytest.mark.skipif(sys.platform == "win32", reason="the stand-in for mvn is a shell script")
@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("echo '\x1b[0m[ERROR] 401 Unauthorized'; exit 1", "mvn did not download the jars: [ERROR] 401 Unauthorized"),
        ("echo other > client-1.0.jar", "mvn did not download the jars: exit code 0"),
        ("echo other > client-1.0.jar; echo other > api-1.0.jar", "has the SHA-256 sum"),
    ],
)
def test_failed_or_wrong_download_by_maven_leaves_no_file(jars, published, lib, tmp_path, script, error):
    (tmp_path / "mvn").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "mvn").chmod(0o755)
    assert error in jars(code=1)
    assert names(lib) == []


@pytest.mark.skipif(sys.platform == "win32", reason="the stand-in for mvn is a shell script")
def test_one_run_of_maven_downloads_all_jars(jars, published, lib, tmp_path):
    copy, requests = shutil.which("cp", path=os.defpath), tmp_path / "requests"
    requests.mkdir()
    (tmp_path / "mvn").write_text(f"#!/bin/sh\n{copy} pom.xml {requests}/$$\n{copy} {published[0]} {published[1]} .\n")
    (tmp_path / "mvn").chmod(0o755)
    assert "downloading with mvn: client-1.0.jar, api-1.0.jar" in jars()
    (pom,) = requests.iterdir()
    assert re.findall(r"com.example</groupId><artifactId>(\w+)", pom.read_text()) == ["client", "api"]
    assert names(lib) == FILES


@pytest.mark.parametrize("folder", ["R&D #1/100% lib", "~/lib"])
def test_printed_classpath_finds_the_jars(published, tmp_path, capsys, monkeypatch, folder):
    monkeypatch.chdir(tmp_path)
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(tmp_path / "home"))
    assert main(["jars", "example", folder, "--repository", (tmp_path / "repository").as_uri()]) == 0
    parameter = re.search(r"put (\S+) in the URL", capsys.readouterr().out)[1]
    _, *found = expand_classpath(parse_url(f"jvm:?{parameter}").parameters["classpath"])
    assert list(map(os.path.basename, found)) == FILES


def test_every_downloadable_jar_is_pinned():
    assert list(PINNED) == ["ibmmq", "artemis", "openwire"]
    for client in PINNED.values():
        assert all(jar.version and re.fullmatch("[0-9a-f]{64}", jar.sha256) for jar in client.jars)


def test_tests_use_the_pinned_clients():
    tested = {"ibmmq": versions.IBM_MQ_NEWEST, "artemis": versions.ARTEMIS_CLIENT_NEWEST, "openwire": versions.OPENWIRE_CLIENT}
    assert {name: client.jars[0].version for name, client in PINNED.items()} == tested


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_pinned_artemis_client_is_complete_and_connects_with_tls_on_any_platform(tmp_path, tmp_path_factory, lib):
    resolved = fetch(f"org.apache.artemis:artemis-jakarta-client:{versions.ARTEMIS_CLIENT_NEWEST}")
    assert main(["jars", "artemis", str(lib)]) == 0
    pinned, needed = ({re.sub(r"^slf4j-api-.*", "slf4j", jar.name) for jar in folder.glob("*.jar")} for folder in (lib, resolved))
    assert pinned == needed  # SLF4J has the version that is pinned for Classic's client
    with contextmanager(started)(ArtemisCore, tmp_path_factory) as broker:
        server = broker.url.partition("?")[0].removesuffix(str(broker.port)) + str(broker.tls_port)
        url = f"{server}?tls=yes&ca_file={broker.certificates / 'ca.pem'}&classpath={quote(str(lib))}"
        for options in ("", "-Dio.netty.transport.noNative=true"):
            with Deployment(url, tmp_path, JMSCLIENT_JVM_OPTIONS=options) as shop:
                assert shop.python("-c", ROUND_TRIP, url).splitlines()[-1] == "tea"


def digests(jar):
    with zipfile.ZipFile(jar) as archive:
        return {name: hashlib.sha256(archive.read(name)).hexdigest() for name in archive.namelist()}


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("jar", "goal"), [("reader.jar", "jar"), ("support.jar", "support-jar")])
def test_committed_jar_equals_a_new_build(tmp_path, monkeypatch, jar, goal):
    root, folder = Path(__file__).parents[2], "backends/jmsclient_jvm/java"
    if "javac 17" not in subprocess.getoutput("javac -version"):  # other versions generate other byte code
        monkeypatch.setenv("PATH", str(conda_prefix("openjdk", "17") / "bin"), prepend=os.pathsep)
    monkeypatch.setenv("MAKEFLAGS", "")
    shutil.copytree(root / folder, tmp_path / folder, ignore=shutil.ignore_patterns("*.jar"))
    subprocess.run(["make", "-f", root / "Makefile", goal], cwd=tmp_path, check=True)
    assert digests(root / folder / jar) == digests(tmp_path / folder / jar), f"run `make {goal}` with JDK 17"
