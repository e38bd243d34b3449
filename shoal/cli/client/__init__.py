"""The client with which the verbs of `shoal` reach a host, from that host or from a laptop.

`endpoint` finds the address as the docker CLI does. `relay` makes a local unix socket of a
remote address (`ssh`, `tls`), so `api.Client` knows one transport. A verb starts at `command`.
"""

DEFAULT_SOCKET = "/run/shoal/docker.sock"
