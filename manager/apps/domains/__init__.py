"""The domains of `shoal domain`: their record, and how they enter service specs."""
