"""The routes of apps: deploys, canaries, settings, git sources and updates."""
