"""What the HTTPS ingress serves, and its traffic. See docs/design/ingress.md."""
