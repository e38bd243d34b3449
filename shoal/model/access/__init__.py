"""Who may use a cluster from outside, and for what (docs/design/access.md)."""
