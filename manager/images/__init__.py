"""Locates images on nodes, and replicates images that no registry has."""
