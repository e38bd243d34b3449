"""`shoal top` and `shoal df`: what uses the CPU, memory and disks of the cluster."""
