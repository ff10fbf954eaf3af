"""A trigger's loop, with claims, leases, flow control, suspension and shutdown. Read `loop.py` first, then `build.py`.

The pipeline lock (`Pipeline._lock`) is held by the pipeline's thread, or by the watchdog during an inline handler.
"""
