"""Installs, upgrades and uninstalls Shoal on a host."""
