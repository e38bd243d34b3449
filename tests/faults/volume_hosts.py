"""The sandbox of the volume trial: three managers whose disks lose data in a power cut."""

import fcntl
import os
import shlex
import shutil
import signal
import struct
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from shoal.cli.sandbox import network, processes
from shoal.cli.sandbox.plan import HostPlan
from shoal.cli.sandbox.registry import DEFAULT_BASE
from shoal.common.linux import libc
from shoal.common.linux.loop_devices import device_of
from shoal.model.api.routes.shoal_routes import REPLICATED_VOLUME_LIST
from tests.e2e.cluster import ROOT
from tests.e2e.images.debian_image import import_debian_image
from tests.faults.hosts import MANAGERS, Hosts
from tests.faults.instrumented_host import CLOCK_OFFSET
from tests.polling import eventually
from tests.volume_watchdog import watchdog

WATCHDOG_SECONDS = 360
_EXT4_SHUTDOWN, _WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
# The sandbox calls it with `host --state DIRECTORY ...`. The disks are in the sandbox's
# directory, so `shoal sandbox down` removes them. `mount -o loop` would wait for other tests'
# stalled volumes, because it looks at the file of every loop device.
#
# The copies get a disk of their own, which etcd does not flush. It is a file in a further ext4,
# whose page cache acts as its write cache: direct writes that were not flushed are lost, too.
_LAUNCHER = """#!/bin/sh -e
exec >>{records}/"$(hostname).log" 2>&1
attach() {{
    mkdir -p "$2"; ! mountpoint -q "$2" || return 0
    [ -e "$1" ] || mkfs.ext4 -q -b 4096 -m0 -J size=8 -E assume_storage_prezeroed=1 "$1" "$3"
    device=$(losetup --find --show "$1")
    mount "$device" "$2"; losetup --detach "$device"
}}
disks=${{3%/*/*}}/{name}-$(hostname) cache=${{3%/*}}/write-cache
[ -d "$disks" ] || {{ mkdir "$disks"; mount -t tmpfs -o size=8g none "$disks"; }}
attach "$disks/state" "$3" 2g
attach "$disks/cache" "$cache" 5g
attach "$cache/copies" "$3/replicated" 4g
PYTHONPATH={root} exec {python} -m tests.faults.instrumented_host {scratch} "$@"
"""


class VolumeHosts(Hosts):
    """Each host has its own disks. `feed` must be called in `WATCHDOG_SECONDS`."""

    feed: Callable[[], None]

    def cut_power(self, *names: str) -> None:
        """Stop hosts at once: they send nothing more, and lose what they have not synced."""
        hosts = [self.plan.host(name) for name in names]
        for pid in [pid for host in hosts for pid in processes.processes_of(host)]:
            processes.send_signal(pid, signal.SIGSTOP)
        for host in hosts:
            network.set_cable(self.plan, host, "down")
            for disk in _disks(host):
                _shut_down(disk)
        for host in hosts:
            self.sandbox("kill", host.name)
            _detach_disks(host)

    def shut_down(self, name: str) -> None:
        """Shut a host down in order, and leave it off."""
        self.reboot(name, stays_off=True)
        _detach_disks(self.plan.host(name))

    def record_state(self) -> None:
        """Put the volumes, nodes, tasks and the tasks' last output into the history file."""
        for host in MANAGERS:
            for path in (REPLICATED_VOLUME_LIST.path(), "/nodes", "/tasks"):
                self.request(host, "GET", path)
            for container in self.call(host, "/containers/json?all=1") or ():
                self.run(host, "logs", "--tail=30", container["Id"])

    def boot(self, name: str) -> None:
        disks = self.plan.directory / f"{self.name}-{name}"
        eventually(lambda: any(map(device_of, disks.iterdir())), lambda is_used: not is_used)
        self.sandbox("start", name)


def _disks(host: HostPlan) -> tuple[Path, Path]:
    return host.directory / "write-cache", host.state


def _detach_disks(host: HostPlan) -> None:
    for disk in _disks(host):  # also unmounts them in other programs' mount namespaces
        shutil.rmtree(disk)


def _shut_down(mount_point: Path) -> None:
    root = os.open(mount_point, os.O_RDONLY)
    try:
        fcntl.ioctl(root, _EXT4_SHUTDOWN, _WITHOUT_FLUSH)
    finally:
        os.close(root)


@contextmanager
def volume_hosts(records: Path, plant: str | None, *flags: str) -> Iterator[VolumeHosts]:
    """Start the sandbox under a watchdog, with a bug from `instrumented_host.PLANTS`."""
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shoal-faults-")))
        hosts = VolumeHosts(scratch, records, stack)
        paths = {"scratch": scratch, "records": records, "root": ROOT, "python": sys.executable}
        quoted = {name: shlex.quote(str(path)) for name, path in paths.items()}
        (scratch / "shoal").write_text(_LAUNCHER.format(**quoted, name=hosts.name))
        (scratch / "shoal").chmod(0o755)
        (scratch / CLOCK_OFFSET).write_text("0")
        if plant:
            (scratch / plant).touch()
        down = (*hosts.shoal, "sandbox", "down", "--name", hosts.name)
        hosts.feed = stack.enter_context(
            watchdog(DEFAULT_BASE / hosts.name, WATCHDOG_SECONDS, down)
        )
        stack.callback(hosts.sandbox, "down")
        hosts.up(len(MANAGERS), 0, *flags)
        for name in MANAGERS:
            hosts.feed()
            import_debian_image(hosts, name)
            libc.sync_file_system(hosts.plan.host(name).state)
        yield hosts
