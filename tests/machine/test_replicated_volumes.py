"""A replicated volume on Debian's kernels: the unit, growth, low memory, a reboot, a purge.

The systemd unit is the only manager and has the primary. The other copy is on a sandbox host in
the same machine, so both sides share its memory. Each test continues with the machine as the
previous one left it.
"""

import json
import platform
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.machine.emulated import Machine, running
from tests.machine.image import image
from tests.machine.preparation import UNPACK_PACKAGE

pytestmark = [
    pytest.mark.root,
    pytest.mark.machine,
    pytest.mark.timeout(Machine.patience),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="Debian's amd64 is emulated"),
]

_MEMORY_MB = 768
_WORDS = ["first", "stopped", "pressed", "dropped"]
# The machine has no network, so the program is fetched before it boots.
_AHEAD = f"""{UNPACK_PACKAGE}
apt-get -qq update
"$own/bin/shoal" install --yes --packages-only --replication
"""
_CLUSTER = """
dpkg --configure --pending </dev/null; systemctl start shoal
docker swarm init --advertise-addr 10.0.2.15 --dispatcher-heartbeat 60s
docker load -q -i build/images/busybox-latest.tar
shoal sandbox up --bare --uplink --managers 1 --workers 0 </dev/null
token=$(docker swarm join-token -q worker)
shoal sandbox exec m1 -- docker swarm join --token $token 10.0.2.15:2377 </dev/null
"""
_SERVICE = """
labels=volume-label=shoal.volumes.copies=2,volume-label=shoal.volumes.size=64m
ends='sleep 2; echo ended >/data/how; exit 0'
docker service create -d --no-resolve-image --name db --limit-memory 24M \\
    --stop-grace-period 60s --mount source=data,target=/data,$labels \\
    busybox sh -c "trap '$ends' TERM; while :; do sleep 1000 & wait; done"
"""
_STATUS = "curl -fsS --unix-socket /run/docker.sock http://docker/shoal/v1/replicated-volumes"
_DAEMONS = "sort /sys/fs/cgroup/shoal/*/volumes/cgroup.procs"
_SERVER = "$(cat /sys/fs/cgroup/shoal/*m1/volumes/cgroup.procs)"
_DB = "docker exec $(docker ps -qf name=db)"
_FILES = "$(echo /run/shoal/replicated/*/mount/_data)"
_TWO_COPIES = f"""{_STATUS} | grep '"State":"ok"'"""
# Takes all memory, until the kernel kills it. Debian 12's kernel may thrash instead, so that
# not even SSH responds; the limit on CPU time ends that.
_HOG = "--network none --oom-score-adj 1000 --ulimit cpu=5 busybox tail /dev/zero"
_STALLS = "awk '/^allocstall/ { sum += $2 } END { print sum }' /proc/vmstat"
# Writes to a file without a pause, and never syncs it.
_WRITER = "while dd if=/dev/zero of={} bs=64k count=400 2>/dev/null; do :; done"


@pytest.fixture(scope="module")
def machine(
    release: str, package: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Machine]:
    place = tmp_path_factory.mktemp("machine")
    with running(image(release, package, _AHEAD, place), place, _MEMORY_MB) as found:
        found.run(_CLUSTER)
        found.run(_SERVICE)
        found.until(_TWO_COPIES)
        found.until(f"{_DB} sh -c 'echo first >/data/log; sync /data/log'")
        yield found


def log(machine: Machine, word: str) -> None:
    """Append a word to a file, and wait until that is acknowledged."""
    machine.run(f"echo {word} | dd of={_FILES}/log oflag=append conv=notrunc,fsync")


def start_writer(machine: Machine) -> None:
    """Write from the machine's root cgroup, where only the host's limits apply."""
    script = f"echo $$ >/tmp/writer; {_WRITER.format('$0/big')}"
    machine.run(f"setsid sh -c '{script}' {_FILES} >/dev/null 2>&1 </dev/null &")


def stop_writer(machine: Machine) -> None:
    machine.run("kill -- -$(cat /tmp/writer)")  # fails if a write has failed


def test_volume_keeps_working_while_the_unit_is_stopped(machine: Machine) -> None:
    before = machine.run(f"{_DAEMONS}; docker ps -q")
    assert len(before.split()) == 4  # volume engine, link, server and container
    machine.run("systemctl stop shoal")
    log(machine, "stopped")
    machine.run("systemctl start shoal")
    machine.until(_TWO_COPIES)
    assert machine.run(f"{_DAEMONS}; docker ps -q") == before


def test_volume_grows_while_it_is_mounted(machine: Machine) -> None:
    container = machine.run("docker ps -q")
    machine.run(f"fallocate -l 48M {_FILES}/ballast")
    machine.until(f"test $(df -m --output=size {_FILES} | tail -1) -gt 100")
    machine.run(f"rm {_FILES}/ballast")
    assert machine.run("docker ps -q") == container


def test_container_writes_more_than_its_memory_limit(machine: Machine) -> None:
    container = machine.run("docker ps -q")
    machine.run(f"{_DB} dd if=/dev/zero of=/data/big bs=64k count=800 conv=fsync")
    assert machine.run("docker ps -q") == container


def test_host_runs_out_of_memory_under_buffered_writes(machine: Machine) -> None:
    machine.until(_TWO_COPIES)
    engine = machine.run("cat /run/shoal/replicated/*/engine-*/daemon.process")
    start_writer(machine)
    stalls = int(machine.run(_STALLS))
    assert machine.run(f"set +e; docker run --rm {_HOG}; echo $?").endswith("137")
    assert int(machine.run(_STALLS)) > stalls, "no process had to wait for memory"
    log(machine, "pressed")
    stop_writer(machine)
    assert machine.run("cat /run/shoal/replicated/*/engine-*/daemon.process") == engine
    machine.until(_TWO_COPIES)


def test_silent_copy_is_dropped_although_the_volume_is_full_of_dirty_pages(
    machine: Machine, record_testsuite_property: Callable[[str, str], None]
) -> None:
    """The store must record the drop on the same host, which throttles writers of any disk."""
    machine.run("echo $((16 << 20)) >/proc/sys/vm/dirty_bytes")
    start_writer(machine)
    seconds = machine.run(f"""
        sleep 3; link=$(ls -d /run/shoal/replicated/*/link-*); kill -STOP {_SERVER}; SECONDS=0
        while [ -d $link ]; do [ $SECONDS -lt 300 ]; sleep 1; done; echo $SECONDS
    """)
    record_testsuite_property("seconds until the drop", seconds)
    log(machine, "dropped")
    stop_writer(machine)
    machine.run("echo 20 >/proc/sys/vm/dirty_ratio")
    machine.until(_TWO_COPIES, 900)  # the server is replaced


def test_reboot_stops_containers_before_the_volume(machine: Machine) -> None:
    """The container's last write is not synced, so only a clean unmount keeps it."""
    machine.run("journalctl --flush")  # keeps this boot's log
    machine.reboot()
    machine.until(f"{_DB} true", 600)  # the sandbox is gone, so its copy is dropped
    assert machine.run(f"{_DB} cat /data/how") == "ended"
    assert machine.run(f"{_DB} cat /data/log").split() == _WORDS
    (status,) = json.loads(machine.run(_STATUS))
    assert status["State"] == "one copy only"
    earlier = machine.run("journalctl -b -1 -u shoal; journalctl -b -1 -k")
    assert "agent stops" in earlier
    assert "did not stop cleanly" not in earlier
    assert "I/O error" not in earlier


def test_reboot_does_not_wait_for_a_stalled_volume(machine: Machine) -> None:
    """The container's last write cannot end, so no signal kills the container."""
    machine.run("""
        sink=$(grep -o '"pid":[0-9]*' /run/shoal/replicated/*/sink-*/daemon.process)
        kill -STOP ${sink#*:}
        docker exec -d $(docker ps -qf name=db) dd if=/data/log of=/data/stalled conv=fsync
        sleep 1
    """)
    machine.run("journalctl --flush")  # keeps this boot's log
    machine.reboot()
    machine.until(f"{_DB} true", 600)
    assert machine.run(f"{_DB} cat /data/log").split() == _WORDS
    assert "did not stop cleanly" in machine.run("journalctl -b -1 -u shoal")


def test_purge_keeps_the_image_and_leaves_no_process_or_device(machine: Machine) -> None:
    machine.run(f"rm -f {_FILES}/how")
    said = machine.run("dpkg --purge shoal </dev/null")
    assert "  /var/lib/shoal/replicated" in said
    assert (
        machine.run("losetup; pgrep -f [q]emu-storage || grep replicated /proc/mounts || :")
        == ""
    )
    machine.run("mount -o loop,ro /var/lib/shoal/replicated/images/*/image /mnt")
    assert machine.run("cat /mnt/_data/log /mnt/_data/how").split() == [*_WORDS, "ended"]
