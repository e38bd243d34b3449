"""Brings back the apps of a cluster that was created from a backup, on new nodes."""
