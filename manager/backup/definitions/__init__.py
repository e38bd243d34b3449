"""Backups of the definitions of apps, and restoring an app without its project."""
