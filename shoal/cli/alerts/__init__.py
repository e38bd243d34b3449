"""`shoal alerts`: configures, lists and silences alerts."""
