"""Manager upgrades: rolling restarts and the store format."""
