"""Distributes the plugins listed in the `shoal.plugins` label to every node."""
