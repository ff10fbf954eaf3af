"""The tests adapt to the machine's cores, memory and proxy."""

import os
from urllib.request import proxy_bypass_environment

import pytest

from tests.support.capacity import count_processes
from tests.support.environment import bypass_proxies_for_local_servers

GB = 10**9


@pytest.mark.parametrize(("cores", "memory", "expected"), [(2, 8 * GB, 5), (96, 512 * GB, 9), (8, 2 * GB, 5), (1, GB // 4, 1)])
def test_process_count_fits_the_machine(tmp_path, cores, memory, expected):
    assert count_processes(cores, memory, tmp_path) == expected


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({"cpu.max": "max 100000", "memory.max": "max"}, 9),
        ({"cpu.max": "150000 100000"}, 5),
        ({"jobs/cpu.max": "50000 100000", "jobs/own/cpu.max": "max 100000"}, 3),
        ({"jobs/own/memory.max": GB}, 2),
        ({"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100000}, 9),
        ({"cpu/cpu.cfs_quota_us": 200000, "cpu/cpu.cfs_period_us": 100000}, 5),
        ({"memory/memory.limit_in_bytes": GB}, 2),
    ],
)
def test_process_count_fits_the_container(tmp_path, limits, expected):
    files = {"proc/self/cgroup": "0::/jobs/own"} | {f"sys/fs/cgroup/{name}": value for name, value in limits.items()}
    for name, value in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    assert count_processes(96, 512 * GB, tmp_path) == expected


def test_this_run_bypasses_proxies_for_local_servers():
    assert proxy_bypass_environment("127.0.0.1:8000")
    assert proxy_bypass_environment("localhost:8000")


@pytest.mark.parametrize("name", ["no_proxy", "NO_PROXY"])
@pytest.mark.parametrize("listed", ["mirror.example", "*"])
def test_other_hosts_keep_their_proxy_setting(monkeypatch, name, listed):
    monkeypatch.setattr(os, "environ", {name: listed})
    bypass_proxies_for_local_servers()
    bypassed = [proxy_bypass_environment(host) for host in ("localhost", "mirror.example", "other.example")]
    assert bypassed == [True, True, listed == "*"]
