"""Backups and restores of the cluster, and of the volumes, images and definitions of apps."""
