"""Runs and configures Traefik on an ingress host. See docs/design/ingress.md."""
