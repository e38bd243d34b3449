"""`shoal ingress`: HTTPS on every node."""
