"""Which volumes hold a service's data, and which nodes have them."""
