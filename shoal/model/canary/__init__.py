"""Canary releases: the stored record and the settings of a service."""
