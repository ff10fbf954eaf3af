"""Generates input for the parsers, and checks how they treat it."""
