"""`shoal deploy --watch`: applies `develop.watch` to the replicas on all nodes."""
