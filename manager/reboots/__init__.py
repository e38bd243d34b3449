"""The rolling reboot: restarts the machines under the nodes, one at a time."""
