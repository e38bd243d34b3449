"""Refreshes and fetches what a release pins; docs/design/pins.md has the design."""
