"""Removes images: on request, when a disk fills up, and when no release needs them."""
