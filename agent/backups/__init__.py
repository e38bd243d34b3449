"""Backups, restores and restore tests of the volumes on this node."""
