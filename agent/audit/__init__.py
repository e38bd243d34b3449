"""Names the callers of this host, and records what they do on it (docs/design/audit.md)."""
