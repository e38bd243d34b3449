"""The syntax of Compose files, which both the `shoal` command and managers read. Pure."""
