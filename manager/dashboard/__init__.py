"""The dashboard, and the port that serves it and the API (docs/design/access.md)."""
