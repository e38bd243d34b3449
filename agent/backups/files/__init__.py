"""Saves and restores the files of a volume with restic."""
