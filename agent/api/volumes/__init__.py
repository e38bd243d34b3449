"""The routes of volumes, and of their backups and copies."""
