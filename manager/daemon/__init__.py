"""The manager as a process: its wiring, its leadership, and the table of its controllers."""
