"""Whether a service works: the one verdict of deploys, starts, restores and recoveries."""
