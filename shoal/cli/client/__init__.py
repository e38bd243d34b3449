"""The API client of `shoal` commands, for local and remote hosts.

`endpoint` resolves the host's URL as the docker CLI does. `relay` exposes a remote endpoint
(`ssh`, `tls`) as a local unix socket, so `api.Client` needs only one transport. Commands start
in `command`.
"""

DEFAULT_SOCKET = "/run/shoal/docker.sock"
