"""`shoal backup`, `shoal restore`, and the backups and restores of `shoal app`."""
