"""Chooses the nodes for an app's host paths, volumes and loopback ports."""
