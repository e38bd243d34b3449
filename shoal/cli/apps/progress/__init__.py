"""Shows progress on stderr, on a terminal or line by line."""
