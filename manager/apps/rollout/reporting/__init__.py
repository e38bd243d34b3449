"""What a rollout tells its client: progress, notices and the result."""
