"""Canary releases: a new version serves a share of the requests before the update."""
