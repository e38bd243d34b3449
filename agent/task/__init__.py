"""Runs a task on its host: `machine` decides the next step, `manager` executes it."""
