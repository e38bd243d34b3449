"""Routes, settings and certificates of the HTTPS ingress. See docs/design/ingress.md."""
