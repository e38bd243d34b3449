"""Parsers of small text formats: units, image references, patterns and numbers."""
