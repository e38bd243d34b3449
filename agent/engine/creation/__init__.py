"""Makes a container from a request: checks, defaults, name and record."""
