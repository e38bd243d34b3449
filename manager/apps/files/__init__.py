"""Reads an app's stored Compose files again, with other text or other values."""
