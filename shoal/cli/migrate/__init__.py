"""Migration from and to Docker Swarm: see docs/design/migrate.md."""
