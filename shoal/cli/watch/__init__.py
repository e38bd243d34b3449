"""`shoal deploy --watch`: follows `develop.watch` for the replicas on all hosts."""
