"""`shoal restore`: rebuilds a cluster from a backup and the tasks still running."""
