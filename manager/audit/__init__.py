"""The audit log and the time line in the store (docs/design/audit.md)."""
