"""The machine under this node: its boot, its identity, and orderly reboots."""
