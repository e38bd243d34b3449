"""The declarations of all routes, with their roles."""
