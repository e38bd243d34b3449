"""The manager-agent protocol: definitions, generated stubs and model conversion."""
