"""The routes of backups and restores."""
