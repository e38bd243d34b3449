"""The reports of `shoal top` and `shoal df`, which a manager gathers from all nodes."""
