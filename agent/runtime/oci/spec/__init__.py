"""Builds the OCI runtime configuration of a container, with Docker's defaults."""
