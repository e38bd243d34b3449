"""Reads, completes and judges the spec and the tasks of one service."""
