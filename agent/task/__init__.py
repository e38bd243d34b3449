"""Runs a task: `state_machine` decides the next step, and `manager` carries it out."""
