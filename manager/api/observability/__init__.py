"""Logs and charts, fetched from the nodes on request, and cluster metrics.

None of it needs a quorum, because users need it most during an outage.
"""
