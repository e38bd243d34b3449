"""Decides what the HTTPS ingress serves. Pure. See docs/design/ingress.md."""
