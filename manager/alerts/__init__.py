"""Tells people of the problems that `manager.problems` finds (docs/design/alerts.md)."""
