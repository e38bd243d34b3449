"""Keeps the images that no registry has beside the scheduled backups."""
