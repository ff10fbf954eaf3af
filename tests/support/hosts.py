"""Test hosts between which packets can be dropped without a FIN or RST. Needs Linux, root, iproute2, nftables and util-linux.

`run_isolated` runs tests in a new network namespace, which has no link to the machine's network, and in a new PID namespace, so
that the kernel removes all their processes and hosts afterwards. Those tests start their servers on 127.0.0.1 as usual. Each `Host`
is a further network namespace, in which 127.0.0.1 leads over a virtual link to these servers.
"""

from __future__ import annotations

import ctypes
import itertools
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.environment import unavailable

_ISOLATE = ("setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child")
_CLONE_NEWNET = 0x40000000
_THREAD_NETWORK = "/proc/thread-self/ns/net"
_numbers = itertools.count(1)


def run_isolated(tests: str, folder: Path, timeout: float) -> subprocess.CompletedProcess[str]:
    """Run the tests with this pytest id in their own namespaces."""
    if missing := [program for program in ("setpriv", "unshare", "ip", "ss", "nft") if shutil.which(program) is None]:
        unavailable(f"{', '.join(missing)} is not installed")
    if subprocess.run([*_ISOLATE, "true"], capture_output=True, check=False).returncode:
        unavailable("this user may not create network namespaces")
    command = [*_ISOLATE, sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"--basetemp={folder}", tests]
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False)


def set_up_network() -> None:
    """Prepare the servers' network. Connections from hosts appear to be local, because the servers accept no others."""
    assert os.getpid() == 1, "run these tests through run_isolated"
    assert not _shell("ip -oneline link show up"), "this network is in use"
    _shell("""ip link set dev lo up
        nft 'table ip local { chain sources { type nat hook input priority 100; iifname != lo snat to 127.0.0.1; }; }'""")


class Host:
    """A host for workers. It reaches only the servers of its test. Call `set_up_network` first."""

    def __init__(self) -> None:
        number = next(_numbers)
        self._link = f"host{number}"
        address = f"127.0.1.{number}"
        self._servers_network = os.open(_THREAD_NETWORK, os.O_RDONLY)
        with _keeping_network():
            _call_libc("unshare", _CLONE_NEWNET)
            self._network = os.open(_THREAD_NETWORK, os.O_RDONLY)
        _shell(f"ip link add name {self._link} type veth peer name {self._link} netns /proc/{os.getpid()}/fd/{self._network}")
        self._on_both_ends(f"echo 1 >/proc/sys/net/ipv4/conf/{self._link}/route_localnet; ip link set dev {self._link} up")
        _shell(f"ip route add table local {address} dev {self._link} src 127.0.0.1")
        with self.entered():
            _shell(f"ip address add {address}/8 dev {self._link} scope link")

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Move this thread to the host for the block. The sockets, threads and processes that it creates stay there."""
        with _keeping_network():
            _call_libc("setns", self._network, _CLONE_NEWNET)
            yield

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        """Drop the packets between this host and the servers during the block."""
        # Each end drops what it receives, because a kernel that drops its own packets does not treat them as sent.
        chain = f"type filter hook prerouting priority -300; iifname {self._link} drop;"
        self._on_both_ends(f"nft 'table ip {self._link} {{ chain cut {{ {chain} }}; }}'")
        try:
            yield
        finally:
            self._on_both_ends(f"nft delete table ip {self._link}")

    def connections(self, state: str) -> list[str]:
        """Return the host's TCP connections in a state, such as `established`."""
        with self.entered():
            return _shell(f"ss --no-header --numeric --tcp state {state}")

    def _on_both_ends(self, script: str) -> None:
        for network in (self._servers_network, self._network):
            with _keeping_network():
                _call_libc("setns", network, _CLONE_NEWNET)
                _shell(script)


@contextmanager
def _keeping_network() -> Iterator[None]:
    """Return this thread to its current network after the block."""
    with open(_THREAD_NETWORK, "rb") as network:
        try:
            yield
        finally:
            _call_libc("setns", network.fileno(), _CLONE_NEWNET)


def _call_libc(name: str, *arguments: int) -> None:
    """Make a system call that the module `os` has only from Python 3.12."""
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        raise OSError(ctypes.get_errno(), f"{name} failed")


def _shell(script: str) -> list[str]:
    return subprocess.run(["sh", "-ec", script], stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
