"""The sandbox for fault tests: each host has its own disk; every request is recorded."""

import http.client
import json
import os
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, override

from shoal.common.clock import SystemClock
from tests.e2e.cluster import ROOT, build_images
from tests.e2e.mesh_cluster import MeshCluster
from tests.faults.instrumented_host import CLOCK_OFFSET
from tests.polling import eventually
from tests.servers.http_receiver import HttpReceiver, http_receiver
from tests.servers.stallable_share import StallableShare, stallable_share
from tests.upgrade.versions import EIGHTH, Version, earlier

MANAGERS = ("m1", "m2", "m3")
WORKERS = ("w1", "w2")
HOSTS = (*MANAGERS, *WORKERS)
NOT_SENT = 0
NO_ANSWER = 599
EARLIER_VERSION = "earlier-version"
BEFORE_BOOT = "before-boot"
"""A script that runs once, before the host's next supervisor."""

# The sandbox calls it with `host --state DIRECTORY ...`. A power cut removes the bind mount.
_LAUNCHER = """#!/bin/sh -e
own={scratch}/$(hostname)
exec >>{records}/"$(hostname).log" 2>&1
mountpoint -q "$3" || mount --bind "$own/disk" "$3"
[ ! -e "$own/{boot}" ] || {{ sh -e "$own/{boot}"; rm "$own/{boot}"; }}
[ ! -e "$own/{earlier}" ] || exec "$own/{earlier}" "$@"
PYTHONPATH={root} exec {python} -m tests.faults.instrumented_host "$own" "$@"
"""


class Answer(NamedTuple):
    """A response. `status` is an HTTP status, `NOT_SENT` or `NO_ANSWER`."""

    status: int
    body: Any
    began: float
    ended: float

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300


class Hosts(MeshCluster):
    """Three managers and two workers, with or without a mesh.

    Attributes:
        records: a directory that is kept afterwards, unlike `scratch`.
        node_addresses: the IP address with which each host joined.
        share: a directory that all hosts see.
    """

    share: StallableShare

    def __init__(self, scratch: Path, records: Path, cleanup: ExitStack) -> None:
        super().__init__(f"x{os.getpid() % 100000}")
        self.scratch = scratch
        self.records = records
        program = f"SHOAL_SANDBOX_PROGRAM={scratch / 'shoal'}"
        self.shoal = ("env", program, "SHOAL_BACKUP_PASSPHRASE=a long passphrase", *self.shoal)
        self.node_addresses: dict[str, str] = {}
        self._cleanup = cleanup

    @cached_property
    def earlier_version(self) -> Version:
        return self._cleanup.enter_context(earlier(EIGHTH))

    @cached_property
    def alert_receiver(self) -> HttpReceiver:
        return self._cleanup.enter_context(http_receiver(self.machine_address))

    def note_node_address(self, host: str) -> None:
        own = self.mesh_address(host) if self.plan.mesh else self.hosts[host]["address"]
        self.node_addresses[host] = own

    def set_switch(self, host: str, name: str, value: str = "") -> None:
        """Atomically write a switch file for `instrumented_host`."""
        new = self.scratch / host / "new"
        new.write_text(value)
        new.rename(new.with_name(name))

    def record(self, **entry: object) -> None:
        times = {"time": time.monotonic(), "timestamp": SystemClock().now().isoformat()}
        with (self.records / "history.jsonl").open("ab", buffering=0) as history:
            history.write(json.dumps(times | entry).encode() + b"\n")

    def request(self, host: str, method: str, path: str, body: object = None) -> Answer:
        began, status = time.monotonic(), NOT_SENT
        with closing(http.client.HTTPConnection("docker")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(10)
            try:
                connection.sock.connect(str(self.run_directory(host) / "docker.sock"))
                status = NO_ANSWER
                data = None if body is None else json.dumps(body)
                headers = {"Content-Type": "application/json"}
                connection.request(method, f"/v1.50{path}", data, headers)
                with connection.getresponse() as response:
                    # A deploy streams its progress: leave after the first line.
                    is_stream = path.endswith(("/deploy", "/rollback"))
                    text = response.readline() if is_stream else response.read()
                    told, status = json.loads(text or "null"), response.status
            except (OSError, http.client.HTTPException) as error:
                told = repr(error)
        answer = Answer(status, told, began, time.monotonic())
        self.record(host=host, request=f"{method} {path}", sent=body, **answer._asdict())
        return answer

    @override
    def call(self, host: str, path: str) -> Any:
        answer = self.request(host, "GET", path)
        return answer.body if answer.is_success else None

    @override
    def run(self, host: str, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        done = super().run(host, *words, stdin=stdin)
        output = done.stdout + done.stderr
        self.record(host=host, docker=words, exit_code=done.returncode, output=output)
        return done

    def insist(self, host: str, method: str, path: str, body: object = None) -> Answer:
        """Retry a request until it succeeds or is rejected."""
        return eventually(
            lambda: self.request(host, method, path, body),
            lambda answer: NOT_SENT < answer.status < 500,
        )


@contextmanager
def running_hosts(records: Path, plant: str | None, *flags: str) -> Iterator[Hosts]:
    """Start the sandbox with these flags, and with a bug from `instrumented_host.PLANTS`."""
    build_images()
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shoal-faults-")))
        hosts = Hosts(scratch, records, stack.enter_context(ExitStack()))
        paths = {"scratch": scratch, "records": records, "root": ROOT, "python": sys.executable}
        quoted = {name: shlex.quote(str(path)) for name, path in paths.items()}
        launcher = _LAUNCHER.format(**quoted, earlier=EARLIER_VERSION, boot=BEFORE_BOOT)
        (scratch / "shoal").write_text(launcher)
        (scratch / "shoal").chmod(0o755)
        for host in HOSTS:
            disk = scratch / host / "disk"
            disk.mkdir(parents=True)
            mount = ["mount", "--make-private", "-t", "tmpfs", "-o", "size=600m", "none"]
            subprocess.run([*mount, disk], check=True)
            stack.callback(subprocess.run, ["umount", str(disk)], check=True)
            hosts.set_switch(host, CLOCK_OFFSET, "0")
            if plant:
                hosts.set_switch(host, plant)
        hosts.share = stack.enter_context(stallable_share(scratch))
        stack.callback(hosts.sandbox, "down")
        hosts.up(len(MANAGERS), len(WORKERS), *flags)
        for host in HOSTS:
            hosts.note_node_address(host)
        for image in ("busybox-latest", "demo-web-1"):
            hosts.load(image)
        yield hosts
