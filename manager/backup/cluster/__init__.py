"""Backups of the cluster: one file with the managers' store."""
