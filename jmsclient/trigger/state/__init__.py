"""A running trigger's state: in-flight messages, settlements, demand, the history client and counters. Read `context.py` first."""
