"""`shoal cluster` and `shoal node`: create a cluster with a mesh, and manage its nodes.

`forming` makes the API calls that put a host into a cluster. Design: docs/design/mesh.md.
"""
