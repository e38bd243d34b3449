"""Backup files: encryption and storage backends."""
