"""The host's image store and its sources: registries, archives and builds."""
