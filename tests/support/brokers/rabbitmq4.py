"""Runs RabbitMQ 4, which supports AMQP 1.0 natively, from a newer Debian release.

The release is unpacked once into the cache (190 MB), and the node runs inside it with `chroot`. Both steps need root. Without root,
set `JMSCLIENT_TEST_RABBITMQ4_URL` to an existing broker.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support import versions
from tests.support.brokers.launching import NotAvailable, cache, need
from tests.support.brokers.rabbitmq import RabbitMQ

RELEASE = versions.RABBITMQ_4_DEBIAN
PACKAGES = "rabbitmq-server,dash,bash,coreutils,sed,grep,mawk,util-linux,procps,libc-bin"
NODE_FOLDER = Path("/node")
"""The path of the test run's folder inside the chroot."""

# A shell script that enters the chroot. It runs in its own mount namespace, so that nothing stays mounted. Its arguments are the
# test run's folder, the release's folder and the command.
_ENTER = (
    f'mount --bind "$1" "$2{NODE_FOLDER}" && mount -t proc proc "$2/proc"'
    ' && root=$2 && shift 2 && exec chroot "$root" /usr/bin/env "$@"'
)
_DEVICES = {"null": (1, 3), "random": (1, 8), "urandom": (1, 9)}


class RabbitMQ4(RabbitMQ):
    name = "rabbitmq4"
    dead_letter_queues = ("DLQ",)

    def prepare(self) -> None:
        self._release = _unpacked_release()
        self.configure(NODE_FOLDER, plugin="")

    def program(self, name: str) -> list[str]:
        return ["unshare", "--mount", "bash", "-c", _ENTER, "-", str(self.folder), str(self._release), name]

    def environment(self) -> dict[str, str]:
        """Return an environment that inherits nothing from this process, because the chroot has its own paths."""
        return {"PATH": "/usr/lib/rabbitmq/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8", **self.settings()}


def _unpacked_release() -> Path:
    target = cache() / f"rabbitmq4-{RELEASE}"
    if target.exists():
        return target
    if os.geteuid() != 0:
        raise NotAvailable("unpacking and entering another release needs root")
    part = Path(tempfile.mkdtemp(dir=cache()))
    part.chmod(0o755)
    root = part / "root"
    command = [need("mmdebstrap"), "--quiet", "--variant=extract", f"--include={PACKAGES}", RELEASE, str(root), _mirror()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    if done.returncode:
        shutil.rmtree(part)
        raise NotAvailable(f"mmdebstrap: {done.stderr[-500:]}")
    _complete(root)
    try:
        root.rename(target)
    except OSError:  # another process unpacked the release first
        shutil.rmtree(root)
    part.rmdir()
    return target


def _mirror() -> str:
    """Return the URL of this machine's Debian mirror."""
    sources = [
        Path("/etc/apt/sources.list"),
        *Path("/etc/apt/sources.list.d").glob("*.list"),
        *Path("/etc/apt").glob("*/*.sources"),
    ]
    text = "\n".join(file.read_text(encoding="utf-8") for file in sources if file.exists())
    match = re.search(r"^(?:URIs:|deb(?:\s+\[.*\])?)\s+(\S+/debian/?)(?:\s|$)", text, re.MULTILINE)
    if match is None:
        raise NotAvailable("no source of Debian packages is configured")
    return match[1]


def _complete(root: Path) -> None:
    """Create the links, folders and devices that the node needs and that only a full package installation would create."""
    for name in ("bin", "sbin", "lib", "lib64"):
        if not (root / name).exists():
            (root / name).symlink_to(f"usr/{name}")
    for name, existing in (("sh", "dash"), ("awk", "mawk")):
        if not (root / "usr/bin" / name).exists():
            (root / "usr/bin" / name).symlink_to(existing)
    for name in ("dev", "proc", "tmp", "etc", NODE_FOLDER.name):
        (root / name).mkdir(exist_ok=True)
    for name, (major, minor) in _DEVICES.items():
        device = root / "dev" / name
        if not device.exists():
            os.mknod(device, 0o20666, os.makedev(major, minor))
            device.chmod(0o666)
    (root / "etc/passwd").write_text(f"root:x:0:0:root:{NODE_FOLDER}:/bin/sh\n", encoding="ascii")
    (root / "etc/group").write_text("root:x:0:\n", encoding="ascii")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n", encoding="ascii")
