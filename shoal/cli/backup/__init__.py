"""`shoal backup`, `shoal restore` and `shoal volume`."""
