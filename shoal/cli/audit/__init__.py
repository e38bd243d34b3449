"""The command that shows the audit log."""
