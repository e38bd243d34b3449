"""Runs the HAProxy configurations of the guide, with other addresses."""

import re
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from agent.ingress.default_certificate import self_signed
from tests.loopback import free_port
from tests.tools import tool

GUIDE = Path(__file__).parents[2] / "docs/guides/behind-a-proxy.md"
FORGED = {
    "X-Forwarded-For": "203.0.113.66",
    "X_Forwarded_For": "203.0.113.66",
    "X-Real-Ip": "203.0.113.66",
    "X-Forwarded-Host": "203.0.113.66",
    "X-Forwarded-Prefix": "/203.0.113.66",
    "X-Forwarded-Proto": "https",
}


@contextmanager
def haproxy(
    folder: Path, mode: str, servers: Mapping[str, str], source: str
) -> Iterator[dict[str, int]]:
    """Yield the loopback ports by scheme. `servers` replaces texts in the `server` lines."""
    blocks = re.findall(r"```haproxy\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    (text,) = (block for block in blocks if f"mode {mode}\n" in block)
    ports = {"http": free_port(), "https": free_port()}
    (pem := folder / "site.pem").write_text(self_signed().chain + self_signed().key)
    changes = {
        "defaults\n": f"global\n    maxconn 100\ndefaults\n    source {source}\n",
        "bind :80": f"bind 127.0.0.1:{ports['http']}",
        "bind :443": f"bind 127.0.0.1:{ports['https']}",
        "/etc/haproxy/site.pem": str(pem),
        **servers,
    }
    text = re.sub("|".join(map(re.escape, changes)), lambda found: changes[found[0]], text)
    (folder / "haproxy.cfg").write_text(text)
    with (
        (folder / "haproxy.log").open("w") as log,
        subprocess.Popen(
            [tool("haproxy"), "-db", "-f", folder / "haproxy.cfg"], stdout=log, stderr=log
        ) as process,
    ):
        try:
            yield ports
        finally:
            process.kill()
