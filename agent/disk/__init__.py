"""The agent's files on disk: state files, secrets, and directory trees."""
