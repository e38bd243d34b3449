"""Builds the Debian packages: for `scripts/dist`, and on a host from a wheel."""
