"""Sends the handlers' messages and the dead letters. Read `publisher.py` first."""
