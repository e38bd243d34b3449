"""Reads a project's files as Docker Compose does; `loading.load_project` is the entry point.

What the elements mean for a cluster, and whether they are known at all, is left to the manager.
The user's manual is `docs/reference/compose-projects.md`.
"""
