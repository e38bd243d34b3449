"""Issues and renews certificates for the ingress (docs/design/certificates.md)."""
