"""Joining a cluster, finding its managers, and gRPC between nodes."""
