"""Backups of the store: taking, scheduling and verifying them. See docs/design/backup.md."""
