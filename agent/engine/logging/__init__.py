"""Connects a container's output to its log driver."""
