"""Pebble, Let's Encrypt's ACME server for tests, with its own DNS server."""

import json
import socket
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path

from manager.ca.authority import IngressAuthority
from shoal.common.clock import SystemClock
from shoal.common.outbound.http_client import public_tls_context
from shoal.common.pki.certificates import new_key_pem
from tests.polling import eventually
from tests.tools import tool

ACCOUNTS, ORDERS, ISSUED = "accounts in memory", "Added order", "Issued certificate"

_ACME, _MANAGEMENT, _DNS, _DNS_MANAGEMENT = 14000, 15000, 18053, 18055
_HOOK = """#!/bin/sh
echo "$1 $2" >> "$0.calls"
[ "$1" = present ] && verb=set || verb=clear
exec curl -sSf --noproxy '*' -d '{"host": "'"$2"'", "value": "'"$3"'"}' http://%s:%d/$verb-txt
"""


class Pebble:
    """Listens on `address`, and validates every name at `target` and `http_port`."""

    def __init__(self, place: Path, address: str, target: str, http_port: int) -> None:
        self.directory = f"https://{address}:{_ACME}/dir"
        self.ca_file = place / "pebble-ca.pem"
        self.dns_hook = place / "dns-hook"
        self._place, self._address, self._target = place, address, target
        self._running = ExitStack()
        now, key = SystemClock().now(), new_key_pem()
        authority = IngressAuthority.create(now)
        self.ca_file.write_bytes(authority.roots_pem)
        (place / "pebble.pem").write_bytes(authority.sign(key, [], [address], now) + key)
        self.dns_hook.write_text(_HOOK % (address, _DNS_MANAGEMENT))
        self.dns_hook.chmod(0o755)
        settings = {
            "listenAddress": f"{address}:{_ACME}",
            "managementListenAddress": f"{address}:{_MANAGEMENT}",
            "certificate": "pebble.pem",
            "privateKey": "pebble.pem",
            "httpPort": http_port,
            "certificateValidityPeriod": 90 * 24 * 3600,
        }
        (place / "pebble.json").write_text(json.dumps({"pebble": settings}))

    def start(self, name_server: str = "") -> None:
        """Start without any accounts or orders, and with a new root.

        `name_server` replaces Pebble's own DNS server.
        """
        dns = f"{self._address}:{_DNS}"
        self._run(
            "pebble-challtestsrv",
            *("-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6=", f"-dns01={dns}"),
            *(f"-defaultIPv4={self._target}", f"-management={self._address}:{_DNS_MANAGEMENT}"),
        )
        self._run(
            "pebble", "-config=pebble.json", f"-dnsserver={name_server or dns}", "-strict"
        )
        ports = (_ACME, _MANAGEMENT, _DNS, _DNS_MANAGEMENT)
        eventually(lambda: list(map(self._listens, ports)), all)

    def close(self) -> None:
        self._running.close()

    def reset_counts(self) -> None:
        (self._place / "pebble.log").write_text("")

    def count(self, event: str) -> int:
        """Count the log events of one kind: `ORDERS`, `ACCOUNTS` or `ISSUED`."""
        return (self._place / "pebble.log").read_text().count(event)

    def root(self) -> str:
        """Return the root certificate of Pebble's CA."""
        trust = public_tls_context(str(self.ca_file))
        with closing(HTTPSConnection(self._address, _MANAGEMENT, context=trust)) as connection:
            connection.request("GET", "/roots/0")
            return connection.getresponse().read().decode()

    def _run(self, program: str, *arguments: str) -> None:
        environment = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
        with (self._place / f"{program}.log").open("a") as log:
            process = subprocess.Popen(
                [tool(program), *arguments],
                cwd=self._place,
                env=environment,
                stdout=log,
                stderr=log,
            )
        self._running.enter_context(process)
        self._running.callback(process.kill)

    def _listens(self, port: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self._address, port)) == 0
