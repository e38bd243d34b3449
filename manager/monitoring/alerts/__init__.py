"""Tells people of the problems that `manager.monitoring.problems` finds (docs/design/alerts.md)."""
