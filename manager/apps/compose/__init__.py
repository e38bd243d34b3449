"""Converts a Compose document to the specs of an app. Pure.

See docs/reference/compose-keys.md.
"""
