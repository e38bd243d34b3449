"""Watches a new build of the Debian package, and returns to the previous one if it crashes."""
