"""Image builds: the builder, and the BuildKit protocol in front of it."""
