"""Upgrades the files of a PostgreSQL volume to another major version."""
