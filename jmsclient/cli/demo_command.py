"""Declares the `jmsclient demo` command. Its implementation, `cli.demo`, is imported only when the command runs."""

from __future__ import annotations

import click


@click.command(short_help="See that no message is handled twice, and none is lost.")
@click.option("--seed", type=click.IntRange(min=0), metavar="N", help="Random seed. Give the printed seed to repeat a run.")
@click.option("--broker", metavar="URL", help="Broker URL, such as amqp://user:secret@host:5672. Default: embedded.")
@click.option(
    "--history",
    metavar="URL",
    help="History URL, such as redis://localhost for redis-server --appendonly yes. Default: a SQLite file.",
)
@click.option(
    "--keep", type=click.Path(file_okay=False), metavar="FOLDER", help="Keep the store, history, ledger and journal in this folder."
)
@click.option("--console", is_flag=True, help="Watch in a browser. The demo runs more slowly and waits for Ctrl-C.")
def demo(*, seed: int | None, broker: str | None, history: str | None, keep: str | None, console: bool) -> int:
    """Announce each departure once, or park it for review, despite duplicate sends and three worker kills."""
    from jmsclient.cli.demo import run_demo

    return run_demo(seed=seed, broker=broker, history_url=history, keep=keep, console=console)
