"""Finds the outdated images of apps. See docs/design/outdated.md."""
