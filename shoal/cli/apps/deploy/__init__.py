"""`shoal deploy`: loads, builds and sends a project."""
