"""The requests and responses of Shoal's own routes, below `/shoal`."""
