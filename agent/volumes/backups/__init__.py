"""Backs up and restores volumes with restic."""
