"""Health checks of containers, with Docker's rules."""
