"""BIND on the published port 53: queries over UDP and TCP, signed updates, zone transfers."""

import re
from functools import partial
from pathlib import Path

from tests.e2e.examples.clients import Programs
from tests.e2e.examples.example import MARKS, Example, example_on_sandbox
from tests.e2e.examples.official_image import OfficialImage
from tests.e2e.examples.scenario import Scenario
from tests.e2e.images.debian_image import debian_archive

pytestmark = MARKS

BIND = OfficialImage(
    name="internetsystemsconsortium/bind9:9.18",
    root=partial(debian_archive, "bind9,bind9-dnsutils,busybox-static"),
    changes=(
        "VOLUME /etc/bind /var/cache/bind /var/lib/bind /var/log",
        "EXPOSE 53/udp 53/tcp 953/tcp 853/tcp 443/tcp",
        'ENTRYPOINT ["/usr/sbin/named", "-u", "bind"]',
        'CMD ["-f", "-c", "/etc/bind/named.conf", "-L", "/var/log/bind/default.log"]',
    ),
    users={"bind": 53},
    directories=dict.fromkeys(
        ("/var/cache/bind", "/var/lib/bind", "/var/log/bind", "/run/named"), 53
    ),
)
ZONE = "dyn.example.test"


class NameServer(Scenario):
    service = "bind"

    def __init__(self, example: Example, clients: Programs) -> None:
        super().__init__(example)
        self.clients = clients

    def dig(self, node: str, *words: str) -> str:
        server = f"@{self.example.address(node)}"
        return self.clients.run("dig", server, "+short", "+tries=1", *words).strip()

    def write(self, node: str, value: str) -> None:
        commands = (
            *(f"server {self.example.address(node)}", f"zone {ZONE}"),
            *(f"add {value}.{ZONE} 60 TXT {value}", "send\n"),
        )
        self.clients.run("nsupdate", "-k", "/update.key", stdin="\n".join(commands))
        for transport in ("+notcp", "+tcp"):
            assert self.dig(node, transport, f"{value}.{ZONE}", "TXT") == f'"{value}"'

    def read(self, node: str) -> set[str]:
        return set(re.findall(r'"(.*)"', self.dig(node, "-k", "/update.key", ZONE, "AXFR")))

    def update(self) -> None:
        assert self.dig("m1", "www.example.test") == "192.0.2.80"
        self.example.edit("config/example.test.zone", "192.0.2.80", "192.0.2.81")
        self.example.shoal("deploy")
        assert self.dig("m1", "www.example.test") == "192.0.2.81"


def test_name_server_answers_and_keeps_updated_records(tmp_path: Path) -> None:
    clients = Programs(BIND.root(), tmp_path / "clients")
    (key := clients.root / "update.key").write_text(clients.run("tsig-keygen", "update"))
    with example_on_sandbox("dns", [BIND], tmp_path) as example:
        example.shoal("secret", "set", "update_key", "--file", str(key))
        NameServer(example, clients).run()
