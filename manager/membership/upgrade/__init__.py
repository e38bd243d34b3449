"""Upgrades of managers: restarts in turn, and the format of the store."""
