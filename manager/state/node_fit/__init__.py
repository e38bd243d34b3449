"""Tells whether a node can run a task, for the scheduler and all that ask as it does. Pure."""
