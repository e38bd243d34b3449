"""Runs Swarm's tasks as containers of the engine."""
