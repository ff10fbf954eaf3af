"""Runs a parked message again once its steps need no person. Read `outlook.py` first."""
