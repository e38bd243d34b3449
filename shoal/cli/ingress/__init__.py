"""`shoal ingress`: HTTPS on every host."""
