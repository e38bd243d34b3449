"""The command `shoal host` and its flags. `shoal.cli.__main__` imports it by name."""

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from typing_extensions import override

from shoal.common.clock import monotonic
from shoal.common.host.config import DEFAULT_FILE, load_config
from shoal.common.host.release_files import REFUSED_STATUS, check_release
from shoal.common.log import set_up_logging
from shoal.model.errors import FailedPrecondition
from shoal.supervisor.processes import Programs
from shoal.supervisor.run import run_supervisor

_START_SECONDS = 60.0
_PORTS = {
    "--port": "gRPC API of the managers (2377)",
    "--join-port": "port for joining nodes (2378)",
    "--etcd-port": "etcd's peers (2384)",
    "--agent-port": "the agents' Engine API, for managers (7946)",
    "--vxlan-port": "VXLAN over UDP (4789)",
}
_TLS = {
    "--tlscacert": "CA that client certificates must be signed by",
    "--tlscert": "TLS server certificate",
    "--tlskey": "TLS private key",
}


class _PairAction(argparse.Action):
    """Collects a repeatable `KEY=VALUE` flag into a dict."""

    @override
    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,
    ) -> None:
        key, equals, value = str(values).partition("=")
        if not equals:
            parser.error(f"{option_string}: {values} is not {self.metavar}")
        former = getattr(namespace, self.dest) or {}
        setattr(namespace, self.dest, {**former, key: value})


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags; each has the name of its setting in `HostConfig`."""
    parser.add_argument("--config", type=Path, metavar="FILE", help=f"TOML; {DEFAULT_FILE}")
    parser.add_argument("--state", metavar="DIR", help="directory for persistent state")
    parser.add_argument("--run", metavar="DIR", help="directory for sockets and pid files")
    parser.add_argument(
        "--address", metavar="ADDR", help="IP address advertised to other nodes"
    )
    parser.add_argument(
        "--local-address", metavar="ADDR", help="local IP address behind 1:1 NAT"
    )
    parser.add_argument("--hostname", metavar="NAME", help="node name")
    parser.add_argument("--instance", metavar="PREFIX", help="name prefix for kernel objects")
    parser.add_argument(
        "--data-path-address", metavar="ADDR", help="IP address for VXLAN traffic"
    )
    parser.add_argument("--mtu", type=int, metavar="BYTES", help="MTU of bridge networks")
    parser.add_argument("--filter-forwarding", action=argparse.BooleanOptionalAction,
                        help="drop packets routed through this host by others")  # fmt: skip
    parser.add_argument("--etcd", metavar="FILE", help="path of a custom etcd binary")
    parser.add_argument("--labels", action="append", metavar="NAME=VALUE", help="engine label")
    parser.add_argument("--generic-resources", action="append", metavar="KIND=VALUE",
                        help="named or counted resource that tasks can reserve")  # fmt: skip
    parser.add_argument("--reclaim-images-at", type=int, metavar="PERCENT",
                        help="disk usage that triggers image cleanup; 0: never")  # fmt: skip
    parser.add_argument("--log-max-size", metavar="SIZE",
                        help="log size limit of a container; 0: no limit")  # fmt: skip
    parser.add_argument("--insecure-registries", action="append", metavar="HOST[:PORT]",
                        help="registry or subnet that may use plain HTTP")  # fmt: skip
    parser.add_argument("--registry-mirrors", action="append", metavar="URL",
                        help="mirror to try first for Docker Hub images")  # fmt: skip
    parser.add_argument("--credential-helpers", action=_PairAction, metavar="REGISTRY=NAME",
                        help="use docker-credential-NAME; default=NAME: fallback")  # fmt: skip
    parser.add_argument("--signature-policy", metavar="FILE",
                        help="image trust policy (policy.json)")  # fmt: skip
    parser.add_argument("--store-quota", metavar="SIZE",
                        help="size limit of the cluster store on this node (4g)")  # fmt: skip
    parser.add_argument("--default-runtime", metavar="PROGRAM",
                        help="runc or crun; empty: choose automatically")  # fmt: skip
    parser.add_argument("-H", "--hosts", action="append", metavar="tcp://ADDR:PORT",
                        help="also serve the Engine API on this address, with TLS")  # fmt: skip
    parser.add_argument("--metrics-address", metavar="ADDR:PORT",
                        help="serve Prometheus /metrics on this address")  # fmt: skip
    for flag, text in _TLS.items():
        parser.add_argument(flag, metavar="FILE", help=text)
    parser.add_argument("--tlsverify", action=argparse.BooleanOptionalAction,
                        help="accepted like dockerd's; always enabled")  # fmt: skip
    for flag, text in _PORTS.items():
        parser.add_argument(flag, type=int, metavar="PORT", help=text)


def run(arguments: argparse.Namespace) -> int:
    """Run the supervisor until a signal stops it."""
    environment, began = dict(os.environ), monotonic()  # `Systemd` removes its variables
    try:
        return _run(vars(arguments))
    except Exception as error:
        if monotonic() - began < _START_SECONDS:
            from shoal.failed_start import answer_waiting_clients

            answer_waiting_clients(error, environment)
        raise


def _run(flags: dict[str, Any]) -> int:
    config = load_config(flags.pop("config"), flags)
    set_up_logging("host")
    try:
        check_release(config)
    except FailedPrecondition as error:
        sys.stderr.write(f"shoal: {error}\n")
        return REFUSED_STATUS
    run_supervisor(config, Programs())
    return 0
