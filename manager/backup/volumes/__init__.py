"""Scheduled backups of volumes, in restic repositories."""
