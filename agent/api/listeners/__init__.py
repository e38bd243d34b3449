"""The sockets on which the agent serves the Engine API."""
