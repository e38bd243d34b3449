"""Knot, a real name server that allows updates and transfers of one zone with a TSIG key."""

import base64
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import dns.exception
import dns.message
import dns.query
import dns.rdatatype
import dns.tsigkeyring
import dns.update
import dns.zone

from tests.polling import eventually
from tests.tools import tool

ZONE, PORT = "example.com", 15353
_CONFIG = """\
server:
  listen: {address}@{port}
  rundir: {run}
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: {run}
log:
  - target: stderr
    any: info
key:
  - id: shoal
    algorithm: hmac-sha256
    secret: {secret}
  - id: reader
    algorithm: hmac-sha256
    secret: {secret}
  - id: limited
    algorithm: hmac-sha256
    secret: {secret}
acl:
  - id: limited
    key: limited
    action: [transfer, update]
    update-owner: name
    update-owner-match: equal
    update-owner-name: [_shoal, new]
  - id: writer
    key: shoal
    action: [transfer, update]
  - id: reader
    key: reader
    action: transfer
zone:
  - domain: {zone}
    file: {run}/zone
    acl: [limited, writer, reader]
"""
_ZONE_FILE = """\
$ORIGIN {zone}.
$TTL 3600
@ SOA ns hostmaster 1 3600 600 86400 60
@ NS ns
ns A {address}
@ MX 10 mail
@ TXT "v=spf1 mx -all"
@ CAA 0 issue "pebble"
mail A 198.51.100.25
blog CNAME pages.example.org.
old A 198.51.100.7
old AAAA 2001:db8::7
old TXT "kept; also \\"this\\""
binary TXT "\\255\\254"
_sip._tcp SRV 1 1 5060 mail
link URI 1 1 "https://example.org/"
child NS ns.example.org.
theirs A 198.51.100.9
_shoal TXT "name=theirs.{zone} cluster=another incarnation=1"
_acme-challenge TXT "of another client"
"""


class Knot:
    """Serves `ZONE` with records of others. Key `reader` only reads; `limited` writes `new`."""

    def __init__(self, address: str) -> None:
        self.address, self.server = address, f"{address}:{PORT}"
        self.secret = base64.b64encode(os.urandom(32)).decode()
        self._keys = dns.tsigkeyring.from_text({"shoal": self.secret})
        self._running = ExitStack()
        # The path of its control socket must be short.
        self._place = Path(self._running.enter_context(TemporaryDirectory(prefix="knot")))
        self.key_file = self._place / "shoal.key"
        self.key_file.write_text(
            f'key "shoal" {{\n\talgorithm hmac-sha256;\n\tsecret "{self.secret}";\n}};\n'
        )

    def start(self) -> None:
        fields = {"address": self.address, "port": PORT, "zone": ZONE, "run": self._place}
        (self._place / "zone").write_text(_ZONE_FILE.format(**fields))
        (self._place / "knot.conf").write_text(_CONFIG.format(**fields, secret=self.secret))
        with (self._place / "log").open("w") as log:
            command = [tool("knotd"), "-c", self._place / "knot.conf"]
            process = self._running.enter_context(subprocess.Popen(command, stderr=log))
        self._running.callback(process.kill)
        eventually(self._is_up, bool)

    def close(self) -> None:
        self._running.close()

    def ask(self, name: str, kind: str = "A") -> set[str]:
        query = dns.message.make_query(name, kind)
        response = dns.query.tcp(query, self.address, timeout=10, port=PORT)
        return {record.to_text() for found in response.answer for record in found}

    def records(self) -> set[str]:
        """Return all records but the SOA, as `NAME TTL TYPE VALUE` with relative names."""
        transfer = dns.query.xfr(self.address, ZONE, port=PORT, keyring=self._keys, lifetime=10)
        return {
            f"{name} {ttl} {dns.rdatatype.to_text(record.rdtype)} {record}"
            for name, ttl, record in dns.zone.from_xfr(transfer).iterate_rdatas()
            if record.rdtype != dns.rdatatype.SOA
        }

    def replace(self, name: str, kind: str, *values: str) -> None:
        update = dns.update.UpdateMessage(ZONE, keyring=self._keys)
        update.delete(name, kind)
        for value in values:
            update.add(name, 3600, kind, value)
        assert not dns.query.tcp(update, self.address, timeout=10, port=PORT).rcode()

    def _is_up(self) -> bool:
        try:
            return bool(self.ask(ZONE, "SOA"))
        except OSError, dns.exception.DNSException:
            return False
