"""Access control: users, roles and privileges (docs/design/access.md)."""
