"""Edits services, field by field or as Compose files; see docs/design/problems.md."""
