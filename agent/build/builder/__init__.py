"""Builds images from Dockerfiles: `docker build` with the classic builder."""
