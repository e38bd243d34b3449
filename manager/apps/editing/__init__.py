"""Changes services piece by piece or as Compose files; see docs/design/problems.md."""
