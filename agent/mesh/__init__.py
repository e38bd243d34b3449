"""This host's part of the WireGuard mesh: its key, device, firewall rules and paths to peers.

`host_mesh.Mesh` is the entry point. `docs/design/mesh.md` has the design.
"""
