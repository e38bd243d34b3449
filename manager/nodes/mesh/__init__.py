"""The leader's upkeep of the WireGuard mesh; `manager.state.mesh` has its rules."""
