"""Requests and responses about apps, their services and their git sources."""
