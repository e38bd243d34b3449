"""Logs and charts, gathered from the hosts when somebody asks, and the cluster's metrics.

None of it needs a quorum: that is when people need it most.
"""
