"""`shoal domain`, and the domain of `shoal dashboard`."""
