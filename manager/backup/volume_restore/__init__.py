"""Restores an app's volumes from their snapshots."""
