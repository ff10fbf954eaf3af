"""Reads and applies the settings of individual destinations and triggers."""
