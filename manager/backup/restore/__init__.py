"""`shoal restore`: makes a cluster out of a backup and of what its hosts still run."""
