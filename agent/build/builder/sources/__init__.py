"""Finds, downloads and reads the files that a build copies."""
