"""Elects one replica of a trigger that asks for an order. The others stand by, and take no messages (TR-71).

The active replica renews a lease in the history while it has its broker, and releases it after its messages have returned. It never
gives up because the history is down, since it cannot tell its own outage from everyone's. The lease does not keep two calls apart:
each message's own claim does that. It only decides which replica consumes, and when the previous one's messages have returned.

`eligibility` and `rules` hold the decisions, and do no I/O. `replica` applies them through `source`, `gate` and `lease_client`.
`lease_search` finds the leases of replicas with other settings.
"""
