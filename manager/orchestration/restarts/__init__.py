"""Replaces tasks that have ended, stalled or are lost, and deletes old ones. Pure."""
