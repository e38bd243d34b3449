"""Stops, starts, restarts and scales apps, and runs their one-off tasks."""
