"""Moves of volumes between nodes, and what users see and ask of replicated volumes. Pure."""
