"""Volumes with mount options: what mounts them, and the errors on failure."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.volumes import sources
from agent.volumes.local_driver import Volumes
from agent.volumes.sources import MountSource, source_of
from shoal.common.clock import SystemClock
from shoal.common.linux.programs import ProgramResult


def resolve(host: str) -> str:
    return {"nas.lan": "192.0.2.7"}.get(host, host)


def source(kind: str, device: str, options: str, *, has_helper: bool = False) -> MountSource:
    asked = {"type": kind, "device": device, "o": options}
    return source_of(asked, resolve, lambda _: has_helper)


@pytest.mark.parametrize(
    ("kind", "device", "options", "wanted"),
    [
        ("nfs", ":/export", "addr=nas.lan,rw,nfsvers=4", "addr=192.0.2.7,rw,nfsvers=4"),
        ("nfs", "nas.lan:/export", "", "addr=192.0.2.7"),
        ("nfs4", "[2001:db8::1]:/export", "ro", "ro,addr=2001:db8::1"),
        ("cifs", "//nas.lan/share", "username=a", "username=a,addr=192.0.2.7"),
        ("cifs", "//192.0.2.7/share", "addr=192.0.2.7", "addr=192.0.2.7"),
    ],
)
def test_server_name_is_resolved_to_addr_option(
    kind: str, device: str, options: str, wanted: str
) -> None:
    found = source(kind, device, options)
    assert (found.device, ",".join(found.options), found.without_helper) == (
        device,
        wanted,
        True,
    )


def test_mount_helper_is_used_only_when_needed() -> None:
    assert not source("nfs", "nas.lan:/export", "", has_helper=True).without_helper
    assert not source(
        "cifs", "//nas.lan/a", "credentials=/root/nas", has_helper=True
    ).without_helper
    assert source("nfs", ":/export", "addr=nas.lan", has_helper=True).without_helper
    assert source("cifs", "//nas.lan/a", "password=x", has_helper=True).without_helper
    assert not source("tmpfs", "tmpfs", "size=1m").without_helper


def test_passwords_are_masked_in_messages() -> None:
    found = source(
        "cifs", "//user:s3cret@nas.lan/a b", "username=u,password=my pass,Secret=k3y"
    )
    assert str(found) == (
        "mount -t cifs -o username=u,password=********,Secret=********,addr=192.0.2.7"
        " //user:********@nas.lan/a b"
    )
    said = "mount: bad option 'password=my pass' (k3y) of //user:s3cret@nas.lan/a"
    assert found.mask_passwords(said) == (
        "mount: bad option 'password=********' (********) of //user:********@nas.lan/a"
    )


def test_a_bind_needs_no_type(tmp_path: Path) -> None:
    options = {"type": "", "device": "/a", "o": "bind"}
    kept = Volumes(tmp_path, SystemClock()).ensure("v", options=options)
    assert source_of(kept.options, resolve).type == "none"


def test_a_doubled_comma_belongs_to_the_password() -> None:
    found = source("cifs", "//nas.lan/a", "username=u,,password=s3,,cret,,,vers=3.0")
    assert found.options == ("username=u", "password=s3,,cret,,", "vers=3.0", "addr=192.0.2.7")
    assert "cret" not in f"{found} {found.mask_passwords('bad option cret')}"


def test_mount_timeout_exceeds_one_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    def run_program(_: object, seconds: float = 10) -> ProgramResult:
        return ProgramResult(0 if seconds > 60 else 124, "")

    monkeypatch.setattr(sources, "run_program", run_program)
    sources.mount("v", {"type": "nfs", "device": "192.0.2.7:/a"}, Path("/v"))


def test_password_with_comma_reaches_the_kernel(monkeypatch: pytest.MonkeyPatch) -> None:
    libc = Mock()
    libc.mount.return_value = 0
    monkeypatch.setattr("shoal.common.linux.libc.LIBC", libc)
    options = {"type": "cifs", "device": "//192.0.2.7/a", "o": "ro,pass=a,,b,nodev"}
    sources.mount("v", options, Path("/v"))
    libc.mount.assert_called_once_with(
        b"//192.0.2.7/a", b"/v", b"cifs", 1 | 4, b"pass=a,,b,addr=192.0.2.7"
    )
