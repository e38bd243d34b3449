"""Logs and charts, fetched from the nodes on request, and cluster metrics.

These routes work without a quorum, because users need them most during an outage.
"""
