"""Backups of volumes, and what their restores read about them."""
