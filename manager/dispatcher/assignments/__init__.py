"""Builds what each node must run and know, from the cluster's state. Pure."""
