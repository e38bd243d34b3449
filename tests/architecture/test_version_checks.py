"""The package and `shoal cluster upgrade` get the right result from each release's check."""

import json
import subprocess
from pathlib import Path

import pytest

from manager.nodes.membership.etcd_join import admit_request
from shoal.cli.cluster.upgrade_plan import check_command
from shoal.common.host.config import HostConfig
from shoal.common.host.release_files import REFUSED_STATUS, record_start
from shoal.common.this_release import THIS_RELEASE, WAYS_TO_UPGRADE
from shoal.model.releases import OLDEST_VERSION, Format, Release, ways_to_upgrade
from tests.e2e.cluster import ROOT
from tests.integration.client.ssh_server import write_program
from tests.upgrade.versions import RELEASES, TODAY, Version


class Host:
    """The files of a host that last ran a version, with that version's `shoal`."""

    def __init__(self, version: Version, state: Path) -> None:
        self._number, self._shoal = version.number, state / "shoal"
        script = ROOT / "tests/upgrade/host_check.py"
        write_program(self._shoal, f'exec "{version.python}" "{script}" "{state}" "$@"')
        self._state = state
        last_start = {"version": version.number, "oldest": "0.1.0"}
        (state / "release.json").write_text(json.dumps(last_start))
        if version is TODAY:
            record_start(HostConfig(state=str(state)))
        (state / "host.toml").touch()

    def shoal(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self._shoal, *words], capture_output=True, text=True)

    def refusals(self, wanted: Release) -> list[str]:
        """Return why the package and `shoal cluster upgrade` refuse a release, each or ""."""
        return [self.refusal_of_package(wanted), self._refusal_of_command(wanted)]

    def refusal_of_package(self, wanted: Release, *, is_running: bool = True) -> str:
        systemctl = self._state / "systemctl"
        write_program(systemctl, f"exit {0 if is_running else 3}")
        script = (ROOT / "shoal/cli/distribution/debian/preinst").read_text()
        for name, value in {
            "/usr/bin/shoal": self._shoal,
            "/usr/lib/shoal": self._state,
            "@VERSION@": wanted.version,
            "@OLDEST@": wanted.oldest,
            "systemctl -q is-active shoal.service": systemctl,
            "@WAYS@": ways_to_upgrade(wanted),
            "@FORMAT@": 1,
            "@ETCD@": "3.5",
            "@REFUSED@": REFUSED_STATUS,
        }.items():
            script = script.replace(name, str(value))
        command = ["sh", "-c", script, "preinst", "upgrade", self._number]
        done = subprocess.run(command, capture_output=True, text=True)
        assert bool(done.returncode) == bool(done.stderr), done.stderr
        return done.stderr

    def _refusal_of_command(self, wanted: Release) -> str:
        done = self.shoal(*check_command(wanted)[1:])
        assert done.returncode in (0, REFUSED_STATUS), done.stderr
        return done.stderr if done.returncode else ""


def test_oldest_supported_version_is_the_last_release() -> None:
    assert list(RELEASES.values())[-1] == OLDEST_VERSION


def test_host_of_the_last_release_upgrades(eighth, tmp_path) -> None:
    assert Host(eighth, tmp_path).refusals(THIS_RELEASE) == ["", ""]
    postinst = TODAY.run("host_check.py", str(tmp_path), "upgrade", "check", TODAY.number)
    assert b"may install" in postinst


def test_package_skips_versions_only_on_a_stopped_host(seventh, tmp_path) -> None:
    host = Host(seventh, tmp_path)
    assert WAYS_TO_UPGRADE in host.refusal_of_package(THIS_RELEASE)
    assert host.refusal_of_package(THIS_RELEASE, is_running=False) == ""
    postinst = TODAY.run("host_check.py", str(tmp_path), "upgrade", "check", TODAY.number)
    assert b"may install" in postinst


def test_later_release_says_whether_it_can_skip_versions(eighth, tmp_path) -> None:
    for version in (eighth, TODAY):
        host = Host(version, tmp_path / version.number)
        assert host.refusals(Release("0.11.0", oldest=eighth.number)) == ["", ""]
        of_package, of_command = host.refusals(Release("0.11.0", oldest="0.10.0"))
        assert "upgrade all nodes to 0.10 first" in of_package
        assert "install 0.10 on all nodes first" in of_command


def test_refusal_because_of_the_store_format_counts(eighth, tmp_path) -> None:
    member = {"version": eighth.number, "current": {"state": 2}, "newest": {"state": 2}}
    (tmp_path / "etcd").mkdir()
    (tmp_path / "etcd/format.json").write_text(json.dumps(member))
    for refusal in Host(eighth, tmp_path).refusals(THIS_RELEASE):
        assert "the store has format 2" in refusal


@pytest.mark.parametrize(("name", "status"), [("eighth", 0), ("seventh", REFUSED_STATUS)])
def test_only_the_last_release_starts_after_this_one(name, status, request, tmp_path) -> None:
    earlier = request.getfixturevalue(name)
    assert Host(TODAY, tmp_path).shoal("upgrade", "check", earlier.number).returncode == status
    host = Host(earlier, tmp_path)
    record_start(HostConfig(state=str(tmp_path)))
    assert host.shoal("upgrade", "check", earlier.number).returncode == status


def admission_refusal(manager: Version, joining: Release, etcd=(3, 5)) -> str:
    request = admit_request("https://192.0.2.1:2384", joining, Format(1, etcd))
    return manager.run("admission.py", told=request.SerializeToString()).decode()


def test_managers_admit_this_version_if_it_reads_the_store(eighth) -> None:
    for manager in (eighth, TODAY):
        assert admission_refusal(manager, THIS_RELEASE) == ""
        refusal = admission_refusal(manager, THIS_RELEASE, etcd=(3, 4))
        assert "the store has format 1, etcd 3.5" in refusal
        assert f"{TODAY.number} on the joining host" in refusal


def test_managers_that_are_two_releases_apart_do_not_join(seventh) -> None:
    assert "too far" in admission_refusal(seventh, THIS_RELEASE)
    assert "too far" in admission_refusal(TODAY, Release(seventh.number, oldest="0.1.0"))
