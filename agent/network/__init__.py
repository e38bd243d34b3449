"""The network of one host: bridges, tunnels to other hosts, published ports, containers' DNS.

`host_network` is the entry point. Design: `docs/design/network.md`.
"""
