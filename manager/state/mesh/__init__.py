"""The members of the WireGuard mesh, and the topology that follows from them. Pure."""
