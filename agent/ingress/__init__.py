"""Runs and configures Traefik on an ingress node. See docs/design/ingress.md."""
