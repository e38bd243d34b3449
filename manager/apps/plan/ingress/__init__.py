"""Finds what a deploy changes about the ingress, its ports and its routes."""
