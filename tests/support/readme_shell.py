"""Types a README's commands in a fresh copy of the repository, with an empty virtual environment activated."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import venv
from contextlib import suppress
from pathlib import Path

from tests.support.brokers.launching import die_with_parent
from tests.support.cli import RunningCommand, environment
from tests.support.docs import ROOT, blocks

_INHERITED = ("PYTHONPATH", "PYTEST", "MAKE", "MFLAGS", "VIRTUAL_ENV", "CLASSPATH", "DATABASE_URL", "TEST_DATABASE_URL", "PG")


def copy_repository(target):
    """Copy the files that Git does not ignore. The source may be an unpacked archive, so this uses a new repository."""
    subprocess.run(["git", "init", "--quiet", target], check=True)
    git = ["git", f"--git-dir={target}/.git", f"--work-tree={ROOT}"]
    names = subprocess.check_output([*git, "ls-files", "-z", "--others", "--exclude-standard"], cwd=ROOT, text=True)
    for name in names.split("\0"):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)


def create_environment(folder):
    """Create a virtual environment without packages, and return its `bin`. It borrows pip, which takes seconds to install."""
    venv.create(folder, symlinks=True)
    pip = shlex.join([sys.executable, "-m", "pip", "--python", str(folder / "bin/python")])
    (folder / "bin/pip").write_text(f'#!/bin/sh\nexec {pip} "$@"\n')
    (folder / "bin/pip").chmod(0o755)
    return folder / "bin"


class ReadmeShell:
    """A test names each command by its first words. `addresses` maps the README's servers to the test's own."""

    def __init__(self, folder, readme, addresses):
        self._scratch, self._addresses, self._started = folder, addresses, []
        self.directory = folder / "clone"
        copy_repository(self.directory)
        self.readme = self.directory / readme
        shell = "".join(block.text for block in blocks(self.readme) if block.language == "shell")
        self.untyped = shell.replace("\\\n", "").splitlines()
        self._commands = self.untyped + re.findall(r"`([^`\n]+)`", self.readme.read_text(encoding="utf-8"))
        self._exports = []
        self.output = next((block.text for block in blocks(self.readme) if block.language == "text"), "").splitlines()
        """The lines of the first output that the README shows."""
        for settings in self.readme.parent.glob("jmsclient.toml"):
            settings.write_text(self._localized(settings.read_text()))
        path = [entry for entry in os.get_exec_path() if not Path(entry, "jmsclient").exists()]
        self.variables = {name: value for name, value in environment().items() if not name.startswith(_INHERITED)} | {
            "PATH": os.pathsep.join([str(create_environment(folder / "environment")), *path]),
            "PIP_COMPILE": "0",
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
            "PYTHONDONTWRITEBYTECODE": "",
        }

    def _localized(self, text):
        for documented, local in self._addresses.items():
            text = text.replace(documented, local)
        assert not re.search(r"localhost|example\.com", text), f"the test has no server for: {text}"
        return text

    def take(self, beginning):
        """Return a command without running it, and count it as typed."""
        line = next((line for line in self.untyped + self._commands if line.startswith(beginning)), None)
        assert line, f"{self.readme} has no command {beginning!r}"
        if line in self.untyped:
            self.untyped.remove(line)
        return line

    def start(self, beginning):
        """Start a command, as in another terminal with the same folder and variables."""
        line = self._localized(self.take(beginning))
        log = self._scratch / f"output-{len(self._started)}.txt"
        with log.open("wb") as file:
            command = [*die_with_parent(), "bash", "-ec", "\n".join([*self._exports, line])]
            streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            process = subprocess.Popen(command, cwd=self.directory, env=self.variables, start_new_session=True, **streams)
        self._started.append(process)
        if line.startswith("export "):
            self._exports.append(line)
        elif line.startswith("cd "):
            self.directory /= line.removeprefix("cd ")
        return RunningCommand(process, log)

    def run(self, *beginnings):
        """Run commands that must succeed, and return the output of the last."""
        for beginning in beginnings:
            command = self.start(beginning)
            assert command.wait_for_exit(400) == 0, f"{beginning}:\n{command.text()}"
        return command.text()

    def close(self):
        """Kill the commands that still run."""
        for process in self._started:
            if process.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
