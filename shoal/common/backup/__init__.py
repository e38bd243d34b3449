"""Backup files: their encryption, and the places where they are kept."""
