"""The API's routes, and the requests and responses of those below `/shoal`."""
