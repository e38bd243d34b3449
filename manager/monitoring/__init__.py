"""Finds problems in the cluster, and sends alerts about them."""
