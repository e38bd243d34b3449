"""Merges Compose files into one document: from disk for deploys, from the store for edits."""
