"""Starts, stops, restarts and removes containers, and adopts them after a restart."""
