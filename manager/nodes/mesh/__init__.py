"""The WireGuard mesh on managers: its members, their reports, and the topology for hosts."""
