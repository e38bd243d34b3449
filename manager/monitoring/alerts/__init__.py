"""Alerts: sends notifications about problems. See docs/design/alerts.md."""
