"""Reads a project's files as Docker Compose does; `loading.load_project` is the entry point.

The manager validates the Compose keys and converts them for the cluster. The user's manual is
`docs/reference/compose-projects.md`.
"""
