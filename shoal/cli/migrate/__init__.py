"""Moving in from Docker Swarm and out again: see docs/design/migrate.md."""
