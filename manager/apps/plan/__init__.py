"""Tries rendered specs on a copy of the cluster: errors, risks and placement."""
