"""The routes of the ingress, its certificates, DNS records and floating IP."""
