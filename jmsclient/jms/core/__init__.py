"""The state behind `Connection` and `Session`, which the synchronous and asyncio APIs share."""
