"""Log drivers, their options, and log search."""
