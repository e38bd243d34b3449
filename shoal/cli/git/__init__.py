"""`shoal git`: the repositories from which the cluster deploys apps."""
