"""The data that 0.2.0 added: apps, certificates, users, alerts and backups."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from manager.ca.authority import IngressAuthority
from shoal.common.clock import SystemClock
from shoal.common.pki.certificates import new_key_pem
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.servers.acme_server import ORDERS, Pebble
from tests.servers.http_receiver import HttpReceiver, http_receiver
from tests.tools import tool
from tests.upgrade.inventory import Inventory
from tests.upgrade.user import User

ACME_DOMAIN, LOCAL_DOMAIN, OWN_DOMAIN = "shop.example.com", "shop.localhost", "a.example.org"
PASSWORD = "correct horse"
USER_PORT = 2385

_COMPOSE = f"""
services:
  db:
    image: demo/web:1
    volumes: [data:/data]
    stop_grace_period: 1s
    deploy: {{update_config: {{monitor: 1ms}}}}
  web:
    image: demo/web:${{TAG}}
    secrets: [key]
    stop_grace_period: 1s
    deploy:
      update_config: {{monitor: 1ms}}
      labels: {{shoal.ingress.host: "{ACME_DOMAIN},{LOCAL_DOMAIN},{OWN_DOMAIN}"}}
volumes: {{data: }}
secrets: {{key: {{file: key.txt}}}}
"""
_BRIEF_DOMAIN = "brief.localhost"
_BRIEF = f"""
services:
  page: {{image: "demo/web:1", stop_grace_period: 1s, x-shoal-domain: "{_BRIEF_DOMAIN}:80"}}
"""
_PATHS = (
    "apps/shop/history",
    "apps/shop/source",
    "ingress/certificates",
    "ingress/ca",
    "access",
    "alerts",
    "backup",
)


class AppsAndSettings:
    """Creates the data with the cluster's current `shoal`, and uses it after an upgrade."""

    def __init__(
        self, cluster: Cluster, folder: Path, pebble: Pebble, webhook: HttpReceiver
    ) -> None:
        self._cluster, self._folder = cluster, folder
        self._pebble, self._webhook = pebble, webhook
        user = User(cluster, folder)
        self._shoal, self._exec = user.shoal, user.exec
        self._roots: dict[str, str] = {}

    def create(self) -> None:
        self._create_certificates()
        self._create_app()
        self._await_served("demo/web:2")
        self._shoal("access", "add", "ci", "--role=deployer", "--dir=ci")
        self._shoal("access", "add", "bob", "--password", stdin=PASSWORD)
        self._shoal("dashboard", "--no-open")
        self._shoal("alerts", "add", "webhook", self._webhook.url, "--token-stdin", stdin="t0k")
        self._shoal("alerts", "silence", "yearly", "--for=8h")
        (self._folder / "backups").mkdir()
        self._shoal("backup", "schedule", "@yearly", f"--to={self._folder / 'backups'}")
        self._shoal("volume", "backup", "shop_data", "volume.backup")

    def _create_app(self) -> None:
        (self._folder / "compose.yaml").write_text(_COMPOSE)
        for tag in ("1", "2"):
            (self._folder / ".env").write_text(f"TAG={tag}\n")
            (self._folder / "key.txt").write_text(f"key {tag}")
            self._shoal("deploy", "--name=shop")
        self._exec("shop_db", "sh", "-c", "echo kept >/data/row")

    def _create_certificates(self) -> None:
        now, key = SystemClock().now(), new_key_pem()
        own = IngressAuthority.create(now)
        pem = key + own.sign(key, [OWN_DOMAIN], [], now)
        self._shoal("ingress", "certificates", "add", "-", stdin=pem.decode())
        acme = (
            f"--acme-directory={self._pebble.directory}",
            f"--acme-ca={self._pebble.ca_file}",
        )
        self._shoal("ingress", "on", f"--traefik={tool('traefik')}", *acme)
        self._roots = {
            ACME_DOMAIN: self._pebble.root(),
            LOCAL_DOMAIN: self._shoal("ingress", "ca"),
            OWN_DOMAIN: own.roots_pem.decode(),
        }

    def inventory(self) -> Inventory:
        found = {path: self._cluster.call("m1", f"/shoal/v1/{path}") for path in _PATHS}
        assert [path for path in _PATHS if found[path] is None] == []
        del found["alerts"]["Alerts"]  # a restarting host may trigger an alert
        return found

    def check_deploy_through(self, host: str) -> None:
        """Deploy another app with a domain through this manager, visit it, and remove it."""
        said = self._shoal("deploy", "--name=brief", "-f", "-", stdin=_BRIEF, host=host)
        assert "Deployed brief version 1" in said
        served = partial(self._ask, _BRIEF_DOMAIN, self._roots[LOCAL_DOMAIN])
        eventually(served, lambda done: "demo/web:1" in done.stdout)
        self._shoal("app", "rm", "brief", "--yes", host=host)

    def visit(self) -> None:
        """Check that the ingress serves one request for the app over HTTPS."""
        done = self._ask(LOCAL_DOMAIN, self._roots[LOCAL_DOMAIN])
        assert "demo/web:2" in done.stdout, done.stdout + done.stderr

    def check_usable(self) -> None:
        """Check that each kind of data still works."""
        self._await_served("demo/web:2")
        assert self._pebble.count(ORDERS) == 1
        self._check_app()
        self._check_users()
        self._shoal("alerts", "test")
        assert self._webhook.requests[-1].headers["Authorization"] == "Bearer t0k"
        self._shoal("backup", "schedule", "--volumes", "blog")  # leaves out shop on purpose
        scheduled = self._cluster_backups()
        self._shoal("backup", "verify", str(min(scheduled)))
        self._shoal("backup", "now")
        assert len(self._cluster_backups()) == len(scheduled) + 1
        self._shoal("volume", "restore", "restored", "volume.backup", "--node=w1")
        assert "ci" in self._shoal("audit", "ci")

    def _cluster_backups(self) -> list[Path]:
        return [path for path in (self._folder / "backups").iterdir() if path.is_file()]

    def _check_app(self) -> None:
        containers = partial(self._cluster.containers_of, "shop_db")
        before = containers(), self._cluster.containers_of("shop_web")
        self._shoal("deploy", "--name=shop")
        assert (containers(), self._cluster.containers_of("shop_web")) == before
        self._shoal("rollback", "shop", "1")
        self._await_served("demo/web:1")
        assert self._exec("shop_web", "cat", "/run/secrets/key") == "key 1"
        assert self._exec("shop_db", "cat", "/data/row") == "kept"

    def _check_users(self) -> None:
        keys = self._folder / "ci"
        url = f"https://{self._cluster.hosts['m2']['address']}:{USER_PORT}"
        curl = ["curl", "-sSf", "--noproxy", "*", "--cacert", str(keys / "ca.pem")]
        login = json.dumps({"name": "bob", "password": PASSWORD})
        session: Any = json.loads(
            subprocess.check_output([*curl, "--json", login, f"{url}/auth/login"])
        )
        assert session["token"]
        curl += ["--cert", str(keys / "cert.pem"), "--key", str(keys / "key.pem")]
        assert b"shop_web" in subprocess.check_output([*curl, f"{url}/services"])

    def _await_served(self, text: str) -> None:
        """Wait until each domain serves a client that trusts only that domain's CA."""
        for domain, root in self._roots.items():
            ask = partial(self._ask, domain, root)
            eventually(ask, lambda done: text in done.stdout, seconds=120, pause=0.3)

    def _ask(self, domain: str, root: str) -> subprocess.CompletedProcess[str]:
        address = self._cluster.hosts["w1"]["address"]
        command = ["curl", "-sS", "-m", "30", "--noproxy", "*", "--cacert", "/dev/stdin"]
        command += ["--connect-to", f"::{address}:", f"https://{domain}"]
        return subprocess.run(command, input=root, capture_output=True, text=True)


@contextmanager
def apps_and_settings(cluster: Cluster, folder: Path) -> Iterator[AppsAndSettings]:
    """Create the data, with an ACME server and a webhook on the machine."""
    address, worker = cluster.machine_address, cluster.hosts["w1"]["address"]
    with closing(Pebble(folder, address, worker, 80)) as pebble, http_receiver(address) as hook:
        pebble.start()
        data = AppsAndSettings(cluster, folder, pebble, hook)
        data.create()
        yield data
