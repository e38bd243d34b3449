"""DNS records that follow the nodes, at the provider of a zone that an admin has connected."""
