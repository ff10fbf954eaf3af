"""The recorded steps of `Delivery.once`. Read `rules.py` first."""
