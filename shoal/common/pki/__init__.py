"""Node certificates, keys and TLS."""
