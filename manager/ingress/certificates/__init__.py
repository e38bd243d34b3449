"""Certificates for the ingress: who signs which name (docs/design/certificates.md)."""
