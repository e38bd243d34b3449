"""The parts of a project's networks and ports that depend on the cluster."""
