"""Runs the leader's git jobs, each in a container without privileges."""
