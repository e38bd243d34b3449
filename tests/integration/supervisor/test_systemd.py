"""Descriptors that outlive the supervisor: stored in systemd or passed across exec."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from shoal.common.linux.descriptor_passing import receive_descriptors
from shoal.supervisor.systemd import Systemd

_TWICE = """
import os, sys
from shoal.supervisor.systemd import Systemd
manager = Systemd()
if manager.passed or "again" in sys.argv:
    print({name: os.read(each, 9).decode() for name, each in manager.passed.items()})
    print([name for name in os.environ if "LISTEN" in name], manager._address)
else:
    given = {}
    for name in sys.argv[1:]:
        reader, writer = os.pipe()
        os.write(writer, name.encode())
        given[name] = reader
    manager.prepare_exec(given)
    os.execv(sys.executable, [sys.executable, "-c", sys.argv[0], "again"])
"""


@pytest.mark.parametrize("names", [[], ["one"], ["one", "other", "third"]])
def test_descriptors_are_inherited_across_exec(names: list[str]) -> None:
    script = _TWICE.replace("sys.argv[0]", repr(_TWICE))
    done = subprocess.run(
        [sys.executable, "-c", script, *names],
        env={**os.environ, "NOTIFY_SOCKET": "/nobody"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout.splitlines() == [str({name: name for name in names}), "[] /nobody"]


def test_systemd_gets_a_descriptor_with_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(5)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        manager = Systemd()
        with (tmp_path / "file").open("w") as file:
            manager.store_descriptor("file", file.fileno())
            words, (descriptor,) = receive_descriptors(systemd, 100, 5)
            assert words == b"FDSTORE=1\nFDNAME=file"
            assert os.path.sameopenfile(descriptor, file.fileno())
            os.close(descriptor)
        manager.remove_descriptor("file")
        assert systemd.recv(100) == b"FDSTOREREMOVE=1\nFDNAME=file"
