"""Users, their credentials and their sessions (docs/design/access.md)."""
