"""Reads and tests the TCP connections of containers."""
