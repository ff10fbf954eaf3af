"""Sends through JMS producers, and keeps a send that the broker blocks from holding up others."""
