"""Runs the portable tests and the demo with the Windows build of CPython under Wine. The servers run natively.

Needs Wine, micromamba and the `dev` extra. Arguments, if any, are passed to pytest in place of the default selection.
"""

# ruff: noqa: S603, S607

from __future__ import annotations

import os
import select
import shutil
import subprocess
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from packaging.requirements import Requirement

from tests.support.brokers.artemis import Artemis
from tests.support.brokers.launching import cache
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs
from tests.support.servers.redis import RedisServer

VERSION = "3.12"
HOME = cache() / f"windows-python-{VERSION}"
PYTEST = ("-m", "pytest", "--quiet", "--tb=short", "-p", "no:randomly", "-o", "cache_dir=C:/pytest-cache")
SITECUSTOMIZE = """
import _socket, socket
for module in _socket, socket:
    for name in "TCP_KEEPIDLE", "TCP_KEEPINTVL", "TCP_KEEPCNT":
        vars(module).pop(name, None)
"""
"""Hides socket options that Wine 8 rejects, and that redis-py sets if they exist."""


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def install() -> None:
    """Install the interpreter and the `test` extra unless they are cached, then this project as a wheel."""
    if not (HOME / "python.exe").exists():
        run("micromamba", "create", "-qy", "-p", HOME, "--platform", "win-64", "-c", "conda-forge", f"python={VERSION}")
        shutil.rmtree(HOME / "lib", ignore_errors=True)  # Windows ignores case, so it would clash with Lib
    (HOME / "DLLs/_wmi.pyd").unlink(missing_ok=True)  # this optional module calls a function that Wine 8 lacks
    (HOME / "Lib/sitecustomize.py").write_text(SITECUSTOMIZE)
    project = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["project"]
    # pip evaluates environment markers for the host. So this project's markers are evaluated for Windows here, and the
    # Windows-only requirements of its dependencies are listed explicitly.
    wanted = ["colorama", "tzdata"]
    for line in project["dependencies"] + project["optional-dependencies"]["test"]:
        marker = Requirement(line).marker
        if marker is None or marker.evaluate({"sys_platform": "win32", "python_version": VERSION}):
            wanted.append(line.partition(";")[0])
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--upgrade", "--no-compile", "--no-warn-conflicts"]
    pip += ["--platform=win_amd64", f"--python-version={VERSION}", "--only-binary=:all:", f"--target={HOME}/Lib/site-packages"]
    stamp = HOME / "installed.txt"
    if not stamp.exists() or stamp.read_text().splitlines() != wanted:
        run(*pip, *wanted)
        stamp.write_text("\n".join(wanted))
    # Later builds need bcryptprimitives.dll, which Wine 8 lacks.
    run(*pip, "--no-deps", ".", "watchfiles==0.21.0", "hypothesis==6.112.0")


def create_prefix(log: Path) -> None:
    """Initialise Wine as Windows 10, with retries, because its first start occasionally fails.

    The output goes to a file, because Wine's services would inherit a pipe and keep it open.
    """
    with log.open("wb") as output:
        for _ in range(3):
            if subprocess.call(["timeout", "120", "wine", "winecfg", "-v", "win10"], stdout=output, stderr=output) == 0:
                return
    sys.exit(f"Wine did not start:\n{log.read_text(errors='replace')}")


def start_servers(stack: ExitStack, folder: Path) -> None:
    """Start a broker and the history servers, and export their URLs."""
    artemis = Artemis(folder / "artemis")
    artemis.prepare()
    stack.callback(artemis.kill)
    artemis.launch()
    redis = RedisServer(folder)
    stack.callback(redis.stop)
    postgresql = PostgresqlServer(postgresql_programs())
    stack.callback(postgresql.stop)
    artemis.wait_until_ready()
    urls = {"ARTEMIS": artemis.url, "ARTEMIS_TLS": artemis.tls_url, "REDIS": redis.url, "POSTGRESQL": postgresql.url}
    os.environ.update({f"JMSCLIENT_TEST_{name}_URL": url for name, url in urls.items()})


def python(*arguments: str) -> int:
    """Run python.exe and return its exit code. Its standard streams are pipes, because it rejects some Unix files."""
    command = ["timeout", "--kill-after=10", "600", "wine", HOME / "python.exe", *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        # Do not wait for the end of the output: a service that Wine starts on demand inherits the pipe and keeps it open.
        while True:
            code = process.poll()
            if select.select([process.stdout], [], [], 0.2)[0] and (output := process.stdout.read1()):
                os.write(1, output)
            elif code is not None:
                return code


def main(arguments: list[str]) -> int:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="wine-", ignore_cleanup_errors=True)))
        (folder / "prefix").mkdir()
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        os.environ.update(
            WINEPREFIX=str(folder / "prefix"), WINEDEBUG="-all", WINEDLLOVERRIDES="mscoree,mshtml,winemenubuilder.exe,winedbg.exe="
        )
        stack.enter_context(subprocess.Popen(["wineserver", "--foreground", "--persistent"]))
        stack.callback(run, "wineserver", "--kill")  # kills only the processes of this Wine prefix
        install()
        create_prefix(folder / "winecfg.log")
        start_servers(stack, folder)
        if arguments:
            return python(*PYTEST, *arguments)
        with ThreadPoolExecutor() as pool:
            demo = pool.submit(python, "-P", "-m", "jmsclient", "demo")
            code = python(*PYTEST, "@tests/portable.txt")
        if code == 1 and (folder / "prefix/drive_c/pytest-cache/v/cache/lastfailed").exists():
            print("repeating the failed tests; those that pass now are unsteady", flush=True)
            report = os.environ.get("JMSCLIENT_TEST_RERUN_REPORT", folder / "again.xml")
            code = python(*PYTEST, "@tests/portable.txt", "--last-failed", f"--junitxml=Z:{report}")
        return code or demo.result()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
