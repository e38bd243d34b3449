"""The parts of `scripts/bench everyday`: every everyday command and dashboard page."""
