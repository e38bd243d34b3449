"""Crash-consistent reads of a volume that is in use: rewritten files are of one instant."""
