"""The package and `shoal cluster upgrade` get the right result from each release's check."""

import json
import subprocess
from pathlib import Path

import pytest

from shoal.cli.cluster.upgrade_plan import check_command, check_refusal, downgrade_notes
from shoal.common.host.config import HostConfig, check_keys_known_to
from shoal.common.host.release_files import REFUSED_STATUS, THIS_RELEASE, record_start
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import OLDEST_VERSION, Release
from tests.e2e.cluster import ROOT
from tests.integration.client.ssh_server import write_program
from tests.upgrade.versions import RELEASES, TODAY, Version

with_own_check = pytest.mark.parametrize("release", ["second", "third"], indirect=True)


class Host:
    """The files of a host that last ran a version, with that version's `shoal`."""

    def __init__(self, version: Version, state: Path) -> None:
        self._number, self._shoal = version.number, state / "shoal"
        script = ROOT / "tests/upgrade/host_check.py"
        write_program(self._shoal, f'exec "{version.python}" "{script}" "{state}" "$@"')
        (state / "release.json").write_text(json.dumps({"version": version.number}))
        (state / "host.toml").touch()

    def shoal(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self._shoal, *words], capture_output=True, text=True)

    def refusals(self, wanted: Release) -> list[str]:
        """Return why the package and `shoal cluster upgrade` refuse a release, each or ""."""
        return [self._refusal_of_package(wanted), self._refusal_of_command(wanted)]

    def _refusal_of_package(self, wanted: Release) -> str:
        script = (ROOT / "shoal/cli/distribution/debian/preinst").read_text()
        for name, value in {
            "/usr/bin/shoal": self._shoal,
            "@VERSION@": wanted.version,
            "@OLDEST@": wanted.oldest,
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
        done = self.shoal(*check_command(self._number, wanted)[1:])
        assert done.returncode in (0, REFUSED_STATUS), done.stderr
        try:
            if done.returncode:
                check_refusal(self._number, wanted, done.stderr)
        except FailedPrecondition as error:
            return str(error)
        return ""


def test_oldest_supported_version_is_the_oldest_tested_one() -> None:
    assert next(iter(RELEASES.values())) == OLDEST_VERSION


@with_own_check
def test_host_of_a_release_upgrades_directly(release, tmp_path) -> None:
    assert Host(release, tmp_path).refusals(THIS_RELEASE) == ["", ""]
    postinst = TODAY.run("host_check.py", str(tmp_path), "upgrade", "check", TODAY.number)
    assert b"may install" in postinst


def test_later_release_says_whether_it_can_skip_versions(third, tmp_path) -> None:
    for host in (Host(third, tmp_path / "third"), Host(TODAY, tmp_path / "today")):
        assert host.refusals(Release("0.9.0", oldest="0.3.0")) == ["", ""]
        for refusal in host.refusals(Release("0.9.0", oldest="0.8.0")):
            assert "on all nodes first" in refusal


def test_refusal_because_of_the_store_format_counts(third, tmp_path) -> None:
    member = {"version": third.number, "current": {"state": 2}, "newest": {"state": 2}}
    (tmp_path / "etcd").mkdir()
    (tmp_path / "etcd/format.json").write_text(json.dumps(member))
    for refusal in Host(third, tmp_path).refusals(THIS_RELEASE):
        assert "the store has format 2" in refusal


@with_own_check
def test_step_through_0_3_is_named_only_if_the_release_needs_it(release, tmp_path) -> None:
    old = Host(release, tmp_path / "old")
    record_start(HostConfig(state=str(tmp_path / "old")))
    status = old.shoal("upgrade", "check", release.number).returncode
    answer = Host(TODAY, tmp_path / "new").shoal("upgrade", "check", release.number)
    assert answer.returncode == status
    notes = "".join(downgrade_notes(["", release.number], TODAY.number))
    for text in (answer.stderr, notes):
        assert ("to 0.3.0 first" in text) == (status == REFUSED_STATUS)


@with_own_check
def test_downgrade_is_refused_for_each_setting_that_a_release_lacks(release, tmp_path) -> None:
    known = json.loads(release.describe("vocabulary.py"))["host.toml"]
    file = tmp_path / "host.toml"
    for key in HostConfig.__struct_fields__:
        file.write_text(f"{key} = 1")
        if key in known:
            check_keys_known_to(release.number, file)
        else:
            with pytest.raises(FailedPrecondition, match=key):
                check_keys_known_to(release.number, file)
