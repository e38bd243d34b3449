"""The cluster's nodes: how they join and leave, their mesh, and their plugins."""
