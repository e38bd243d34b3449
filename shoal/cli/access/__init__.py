"""`shoal dashboard` and `shoal access`."""
