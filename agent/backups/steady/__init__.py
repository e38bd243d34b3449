"""Reads a volume that is in use, so that files which are rewritten are of one instant."""
