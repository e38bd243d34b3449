"""Runs the tasks that are assigned to this node, also while it has no manager."""
