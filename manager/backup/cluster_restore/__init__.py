"""Restores the managers' store from a backup file, before the manager serves."""
