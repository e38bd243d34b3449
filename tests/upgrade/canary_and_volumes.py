"""The data that 0.3.0 added: variables, a token, a held canary, and a replicated volume."""

import re
import subprocess
from functools import partial
from typing import Any

from tests.polling import eventually
from tests.upgrade.inventory import Inventory
from tests.upgrade.user import User

_DOMAIN = "blog.localhost"
_COMPOSE = """
name: blog
services:
  db:
    image: demo/web:1
    volumes: [data:/data]
    stop_signal: SIGKILL
    deploy:
      update_config: {monitor: 1ms}
      placement:  # not by role, because the workers are promoted for a while
        constraints: [node.hostname!=m1, node.hostname!=m2, node.hostname!=m3]
  web:
    image: demo/web:%s
    environment: {GREETING: "${GREETING}"}
    secrets: [api_key]
    stop_grace_period: 1s
    x-shoal-domain: blog.localhost:80
    deploy: {update_config: {monitor: 1ms, order: start-first}}
volumes:
  data: {labels: {shoal.volumes.copies: 2, shoal.volumes.size: 64m}}
secrets: {api_key: {file: absent.txt}}
"""
_PATHS = ("apps/blog/history", "apps/blog/settings", "apps/blog/backups", "access/tokens")


class CanaryAndVolumes:
    """Creates the app `blog`, and uses it after an upgrade.

    It needs the ingress and the backup schedule of `AppsAndSettings`.
    """

    def __init__(self, user: User) -> None:
        self._user, self._cluster = user, user.cluster
        self._token = self._preview = ""
        self._rows = ["backed-up"]

    def create(self) -> None:
        shoal, file = self._user.shoal, self._user.folder / "compose.yaml"
        file.write_text(_COMPOSE % 1)
        shoal("env", "set", "GREETING=hello")
        shoal("secret", "set", "api_key=k3y")
        shoal("deploy")
        manager = self._cluster.hosts["m2"]["address"]
        self._token = shoal("token", "create", "--app=blog", f"--address={manager}").strip()
        self._await_both_copies()
        self._append_last_row()
        shoal("backup", "schedule", "--volumes", "blog")
        file.write_text(_COMPOSE % 2)
        said = shoal("deploy", "--canary=10")
        self._preview = re.findall(r"Preview of web: (\S+)", said)[0]
        self._await_served(self._preview, "demo/web:2")

    def inventory(self) -> Inventory:
        found = {path: self._cluster.call("m1", f"/shoal/v1/{path}") for path in _PATHS}
        assert [path for path in _PATHS if not found[path]] == []
        return found

    def add_row(self, row: str) -> None:
        """Write to the replicated volume."""
        self._rows.append(row)
        self._append_last_row()

    def check_usable(self) -> None:
        self._check_canary_and_token()
        self._check_variables()
        self._check_other_copy()
        self._check_backups()

    def _check_canary_and_token(self) -> None:
        self._await_served(self._preview, "demo/web:2")
        self._await_served(f"https://{_DOMAIN}", "demo/web:1")
        self._user.shoal("history", "shop", token=self._token, status=1)
        self._user.shoal("promote", token=self._token)
        listing = ("service", "ls", "-f", "name=blog_web", "--format", "{{.Image}}")
        assert self._cluster.docker("m1", *listing) == "demo/web:2"
        self._await_served(f"https://{_DOMAIN}", "demo/web:2")

    def _check_variables(self) -> None:
        """The promotion has started a new task, and a deploy must give it the same values."""
        self._user.shoal("deploy", token=self._token)
        script = "echo $GREETING $(cat /run/secrets/api_key)"
        assert self._user.exec("blog_web", "sh", "-c", script) == "hello k3y"

    def _check_other_copy(self) -> None:
        node = self._cluster.tasks("m1", "blog_db")[0][0]
        (other,) = {copy["Hostname"] for copy in self._await_both_copies()} - {node}
        self._user.shoal("volume", "move", "blog/data", f"--to={other}")
        tasks = partial(self._cluster.tasks, "m1", "blog_db")
        eventually(tasks, lambda found: found == [(other, "Running")])
        assert self._read_rows() == self._rows

    def _check_backups(self) -> None:
        """The restore first adds a backup of the present data to the release's repository."""
        self._user.shoal("app", "restore", "--yes")
        self._cluster.await_running("m1", "blog_db", 1)
        assert self._read_rows() == ["backed-up"]

    def _append_last_row(self) -> None:
        script = f"echo {self._rows[-1]} >>/data/rows; sync /data/rows /data"
        self._user.exec("blog_db", "sh", "-ec", script)

    def _read_rows(self) -> list[str]:
        return self._user.exec("blog_db", "cat", "/data/rows").split()

    def _await_both_copies(self) -> Any:
        listing = partial(self._cluster.call, "m1", "/shoal/v1/replicated-volumes")
        (volume,) = eventually(listing, lambda found: found and found[0]["State"] == "ok", 120)
        return volume["Copies"]

    def _await_served(self, url: str, text: str) -> None:
        command = ["curl", "-sSkL", "-b", "", "-m", "30", "--noproxy", "*"]
        command += ["--connect-to", f"::{self._cluster.hosts['w1']['address']}:", url]
        ask = partial(subprocess.run, command, capture_output=True, text=True)
        eventually(ask, lambda done: text in done.stdout)
