"""Finds a damaged copy of the store, and replaces it. See docs/design/store.md."""
