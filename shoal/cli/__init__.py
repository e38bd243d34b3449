"""The `shoal` command, for tasks that the `docker` CLI does not cover."""
