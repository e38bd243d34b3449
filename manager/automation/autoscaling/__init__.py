"""Replicas that follow the load: autoscaling, and scale to zero."""
