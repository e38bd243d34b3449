"""Compares a canary's new version with the old one. Pure. Design: docs/design/canary.md."""
