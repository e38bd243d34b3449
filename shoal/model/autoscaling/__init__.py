"""Replicas that follow the load: the settings of `x-shoal-scale`, and the stored number."""
