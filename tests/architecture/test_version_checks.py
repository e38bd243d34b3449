"""The package and `shoal cluster upgrade` get the right result from each release's check."""

import json
import re
import subprocess
from itertools import pairwise
from pathlib import Path

import pytest

from manager.nodes.membership.etcd_join import admit_request
from shoal.cli.cluster.upgrade_plan import check_command, check_refusal, downgrade_notes
from shoal.common.host.config import HostConfig, check_keys_known_to
from shoal.common.host.release_files import REFUSED_STATUS, THIS_RELEASE
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import OLDEST_VERSION, Format, Release, compatible_version, series
from tests.e2e.cluster import ROOT
from tests.integration.client.ssh_server import write_program
from tests.upgrade.versions import RELEASES, TODAY, Version, since_second


class Host:
    """The files of a host that last ran a version, with that version's `shoal`."""

    def __init__(self, version: Version, state: Path) -> None:
        self._number, self._shoal = version.number, state / "shoal"
        script = ROOT / "tests/upgrade/host_check.py"
        write_program(self._shoal, f'exec "{version.python}" "{script}" "{state}" "$@"')
        last_start = {"version": version.number}
        if series(version.number) >= (0, 4):  # earlier supervisors do not write this field
            last_start["oldest"] = OLDEST_VERSION
        (state / "release.json").write_text(json.dumps(last_start))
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
            "@COMPATIBLE@": compatible_version(wanted),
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


@since_second
def test_host_of_a_release_upgrades_directly(release, tmp_path) -> None:
    assert Host(release, tmp_path).refusals(THIS_RELEASE) == ["", ""]
    postinst = TODAY.run("host_check.py", str(tmp_path), "upgrade", "check", TODAY.number)
    assert b"may install" in postinst


@since_second
def test_later_release_says_whether_it_can_skip_versions(release, tmp_path) -> None:
    for version in (release, TODAY):
        host = Host(version, tmp_path / version.number)
        assert host.refusals(Release("0.9.0", oldest=release.number)) == ["", ""]
        for refusal in host.refusals(Release("0.9.0", oldest="0.8.0")):
            assert re.search("on all (nodes|hosts) first", refusal)  # 0.2 says "hosts"


@since_second
def test_refusal_because_of_the_store_format_counts(release, tmp_path) -> None:
    member = {"version": release.number, "current": {"state": 2}, "newest": {"state": 2}}
    (tmp_path / "etcd").mkdir()
    (tmp_path / "etcd/format.json").write_text(json.dumps(member))
    for refusal in Host(release, tmp_path).refusals(THIS_RELEASE):
        assert "the store has format 2" in refusal


@since_second
def test_downgrade_advice_names_exactly_the_steps_that_a_release_needs(
    release, request, tmp_path
) -> None:
    def starts(version: Version, after: Version) -> bool:
        host = Host(version, tmp_path)
        last = {"version": after.number, "oldest": OLDEST_VERSION}
        (tmp_path / "release.json").write_text(json.dumps(last))
        status = host.shoal("upgrade", "check", version.number).returncode
        assert status in (0, REFUSED_STATUS)
        return not status

    answer = Host(TODAY, tmp_path).shoal("upgrade", "check", release.number)
    steps = re.findall(r"to (\d\S+)", answer.stderr)
    assert answer.returncode == (REFUSED_STATUS if steps else 0)
    notes = "".join(downgrade_notes(["", release.number], TODAY.number))
    assert re.findall(r"to (\d\S+)", notes) == steps
    fixtures = {"0.3.0": "third", "0.4.0": "fourth"}
    path = [TODAY, *(request.getfixturevalue(fixtures[step]) for step in steps), release]
    assert all(starts(version, after) for after, version in pairwise(path))
    assert not any(starts(path[step + 2], after=path[step]) for step in range(len(steps)))


def admission_refusal(manager: Version, joining: Release, etcd=(3, 5)) -> str:
    request = admit_request("https://192.0.2.1:2384", joining, Format(1, etcd))
    return manager.run("admission.py", told=request.SerializeToString()).decode()


@since_second
def test_manager_of_a_release_admits_this_version_if_it_reads_the_store(release) -> None:
    assert admission_refusal(release, THIS_RELEASE) == ""
    refusal = admission_refusal(release, THIS_RELEASE, etcd=(3, 4))
    assert "the store has format 1, etcd 3.5" in refusal
    assert f"{TODAY.number} on the joining host" in refusal


@pytest.mark.release
def test_later_release_says_which_managers_admit_it(
    second, third, fourth, fifth, sixth
) -> None:
    managers = (second, third, fourth, fifth, sixth, TODAY)
    for oldest in managers[1:]:
        later = Release("0.9.0", oldest.number)
        admitting = [manager for manager in managers if not admission_refusal(manager, later)]
        assert admitting == list(managers[managers.index(oldest) :])


def test_this_version_reads_the_joining_manager_s_own_version() -> None:
    assert f"which Shoal {TODAY.number} on" in admission_refusal(TODAY, THIS_RELEASE, (3, 4))


@since_second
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
