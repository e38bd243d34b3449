"""Runs git on repositories of others, for the builder and for deploys from git."""
