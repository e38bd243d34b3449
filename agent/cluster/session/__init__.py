"""This node's session with a manager: assignments come in, and statuses go out."""
