"""Implements `make acceptance`. The arguments come from the environment, because a URL may contain a password."""

import os
import platform
import signal
import sys
import tempfile
import textwrap
from collections import Counter
from importlib.metadata import version
from pathlib import Path

from jmsclient import ConfigurationError, JmsClientError
from tests.acceptance.catalogue import all_scenes
from tests.acceptance.runner import FAILED, NOT_APPLICABLE, NOT_RUN, PASSED, Result, Runner
from tests.acceptance.target import Target

USAGE = "usage: make acceptance URL=... QUEUES=A,B,C [TOPIC=T] [HISTORY=URL] [SPECIAL=KIND=QUEUE,...] [SCENES=WORD,WORD]"
LOG = Path("build/acceptance.log")
MAX_HANGS = 3
"""The run stops if this many scenes in a row hang, because the server has then probably stopped responding."""


def argument(name):
    return os.environ.get(f"ACCEPTANCE_{name}", "").strip()


def read_target():
    url, queues, topic = map(argument, ("URL", "QUEUES", "TOPIC"))
    if not url or not queues:
        raise ConfigurationError(USAGE)
    if topic and "://" not in topic:
        topic = f"topic:///{topic}"
    special = [entry.partition("=") for entry in argument("SPECIAL").split(",") if entry]
    return Target(
        url=url,
        queues=tuple(name.strip() for name in queues.split(",")),
        topic=topic or None,
        history_url=argument("HISTORY") or None,
        special_queues={kind.strip(): name.strip() for kind, _, name in special},
    )


def selected_scenes():
    words = [word.strip().replace(" ", "_") for word in argument("SCENES").split(",")]
    if names := [name for name in all_scenes() if any(word in name for word in words)]:
        return names
    raise ConfigurationError("SCENES matches no scene; give words from the report's first column, as in SCENES=reply,outbox")


def run_scenes(runner, names):
    """Return each scene's result, including the scenes that did not get their turn."""
    results = {}
    hangs = 0
    reason = f"{MAX_HANGS} scenes in a row hung"
    try:
        for number, name in enumerate(names, 1):
            result = results[name] = runner.run(name)
            print(f"{number}/{len(names)} {name.replace('_', ' ')}: {result.outcome}", file=sys.stderr)
            if result.timed_out:
                hangs += 1
            elif result.outcome != NOT_APPLICABLE:  # such a scene may not have needed the server
                hangs = 0
            if hangs == MAX_HANGS:
                break
    except KeyboardInterrupt:
        reason = "interrupted"
    return {name: results.get(name, Result(NOT_RUN, reason)) for name in names}


def report(provider, results):
    """Return the results as a Markdown table."""
    width = max(map(len, results))
    lines = [
        f"jmsclient {version('jmsclient')}, Python {platform.python_version()} on {platform.system()}, provider {provider}",
        "",
        f"| {'Scene':{width}} | {'Result':14} | Detail |",
        f"|-{'-' * width}-|-{'-' * 14}-|--------|",
    ]
    for name, result in results.items():
        detail = textwrap.shorten(result.detail, 400).replace("|", r"\|")
        lines.append(f"| {name.replace('_', ' '):{width}} | {result.outcome:14} | {detail:6} |")
    counts = Counter(dict.fromkeys((PASSED, FAILED, NOT_APPLICABLE), 0))
    counts.update(result.outcome for result in results.values())
    return "\n".join([*lines, "", ", ".join(f"{count} {outcome}" for outcome, count in counts.items())])


def write_log(results):
    LOG.parent.mkdir(exist_ok=True)
    LOG.write_text("".join(f"== {name}: {result.outcome}\n{result.log}\n" for name, result in results.items()), encoding="utf-8")
    print(f"The warnings and tracebacks are in {LOG}.\n", file=sys.stderr)


def main():
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # clean up, as after Ctrl+C
    try:
        target, names = read_target(), selected_scenes()
        with tempfile.TemporaryDirectory() as folder, Runner(target, Path(folder)) as runner:
            results = run_scenes(runner, names)
            strays = runner.stray_queues()
    except (JmsClientError, KeyboardInterrupt) as error:
        print(f"acceptance: {str(error) or 'interrupted; the queues may still have test messages'}", file=sys.stderr)
        return 2
    remedies = {
        "purge": "empty the queues",
        "unsubscribe": f"delete any subscription that begins with {target.prefix}",
        "settle": f"decide the parked messages in the namespaces that begin with {target.prefix}",
    }
    for step, error in runner.clean_up_errors.items():
        results[f"clean-up: {step}"] = Result(FAILED, f"{remedies[step]} yourself: {error}")
    write_log(results)
    print(report(runner.provider, results))
    if runner.redelivery_delay:
        print(f"\nThe queues have a redelivery delay of about {runner.redelivery_delay:.1f} s, for which the scenes waited.")
    if strays:
        print(f"\nThe broker may have recreated these temporary queues; if so, delete them: {', '.join(strays)}")
    if target.history_url:
        print(f"\nThis run's history entries are in the namespaces that begin with {target.prefix}.")
    return int(any(result.outcome in (FAILED, NOT_RUN) for result in results.values()))


if __name__ == "__main__":
    sys.exit(main())
