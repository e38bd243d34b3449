"""Copies a volume to another node in passes, each of which sends only what differs."""
