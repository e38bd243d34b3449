"""Shoal as it is installed on a host: its package's builds, and its systemd unit."""
