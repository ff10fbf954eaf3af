"""The receivers, with one class per settlement strategy. `JvmSession` chooses among them."""
