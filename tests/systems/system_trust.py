"""Checks which TLS servers a Python trusts when its environment is empty."""

from tests.systems.scratch_system import ScratchSystem

_SERVERS = {"added": 4431, "unknown": 4432}
_SERVE = """
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
$new -subj /CN={name} -addext keyUsage=keyCertSign -keyout {name}-ca.key -out {name}-ca.crt
$new -subj /CN=server -CA {name}-ca.crt -CAkey {name}-ca.key -keyout {name}.key \
    -out {name}.crt -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false
setsid openssl s_server -www -accept 127.0.0.1:{port} -cert {name}.crt -key {name}.key \
    >{name}.log 2>&1 &
"""
_VISIT = """
import socket, ssl
from {module} import {function}
try:
    connection = socket.create_connection(("127.0.0.1", {port}))
    {function}().wrap_socket(connection, server_hostname="127.0.0.1").close()
    print("trusted")
except ssl.SSLCertVerificationError:
    print("refused")
"""


def check_trusts_the_systems_store(system: ScratchSystem, python: str, context: str) -> None:
    """`context` is the full name of the function that makes the client's TLS context."""
    module, _, function = context.rpartition(".")

    def visit(name: str) -> str:
        program = _VISIT.format(module=module, function=function, port=_SERVERS[name])
        return system.run(f"env -i {python} -c '{program}'")

    for name, port in _SERVERS.items():
        system.run(_SERVE.format(name=name, port=port))
        system.until(f"grep ACCEPT {name}.log", 30)
    assert visit("added") == "refused"
    system.run("cp added-ca.crt /usr/local/share/ca-certificates; update-ca-certificates")
    assert visit("added") == "trusted"
    assert visit("unknown") == "refused"
