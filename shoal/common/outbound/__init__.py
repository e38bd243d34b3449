"""Clients of services outside the cluster: HTTP, proxies and credential helpers."""
