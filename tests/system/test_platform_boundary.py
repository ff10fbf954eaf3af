"""Platform-specific calls stay in jmsclient/system/."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PLATFORM_CODE = re.compile(r"""fcntl|AF_UNIX|register_at_fork|CLOCK_BOOTTIME|select\.(poll|POLL)|from select |["']/proc\b""")


def test_only_the_system_package_has_platform_code():
    sources = [*ROOT.glob("jmsclient/**/*.py"), *ROOT.glob("backends/**/*.py")]
    matching = [path for path in sources if PLATFORM_CODE.search(path.read_text(encoding="utf-8"))]
    assert matching
    assert [path for path in matching if not path.is_relative_to(ROOT / "jmsclient/system")] == []
