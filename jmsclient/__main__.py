"""Runs the command line as `python -m jmsclient`."""

import sys

from jmsclient.cli.main import main

if __name__ == "__main__":
    sys.exit(main())
