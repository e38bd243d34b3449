"""Rolling updates and rollbacks, and the journal of which specs have worked. Pure."""
