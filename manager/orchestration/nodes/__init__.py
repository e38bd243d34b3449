"""Whether a node is ready, down or shutting down, and which tasks must leave it. Pure."""
