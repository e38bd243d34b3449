"""The routes of this host's usage, metrics, traffic and log search."""
