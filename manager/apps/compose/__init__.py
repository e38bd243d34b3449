"""Converts a Compose document to an app's specs (docs/reference/compose-keys.md). Pure."""
