"""Marks the notes for managers among the plugins of a node's description. Pure."""

NOTE = "shoal."
"""What the type of such an entry starts with."""
