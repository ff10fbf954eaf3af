"""A child process for test_concurrent_claims.py. It claims a range of ids and prints the ids that it won.

Arguments: history URL, trigger, number of ids, and "claim" or "take_over". The program prints `ready` and waits for a line on
standard input before it starts.
"""

from __future__ import annotations

import json
import sys

from jmsclient.history import open_history


def main(url: str, trigger: str, rounds: str, take_over: str) -> None:
    with open_history(url, operation_timeout=30.0) as history:  # on a busy machine, the racers hold a lock for seconds
        history.lookup(trigger, "warm")
        print("ready", flush=True)
        sys.stdin.readline()
        won = [n for n in range(int(rounds)) if history.claim(trigger, str(n), take_over=take_over == "take_over").claimed]
    print(json.dumps(won), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
