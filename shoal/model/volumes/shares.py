"""What agents and managers say about a task whose share is not mounted. Pure."""

WAITS_FOR_SHARE = "waits for share "
"""Begins the task's error; the mount point and `, which` follow."""
FORGET_COMMAND = "shoal volume forget-share"
