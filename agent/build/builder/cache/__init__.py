"""The build cache: keys of steps, cache mounts, remote caches and pruning."""
