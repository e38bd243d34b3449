"""The audit log and the activity log in the store (docs/design/audit.md)."""
