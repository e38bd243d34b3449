"""Compatibility of versions and store formats."""

import pytest

from shoal.common.this_release import THIS_RELEASE
from shoal.model import releases
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import Format, MemberFormat, NodeRelease, Release, upgrade_status

OLD, NEW = Format(1, (3, 4)), Format(1, (3, 5))


def manager(name: str, version: str = "0.2.0", newest: Format | None = NEW) -> NodeRelease:
    member = MemberFormat(version=version, current=OLD, newest=newest) if newest else None
    return NodeRelease(id=name, hostname=name, is_manager=True, version=version, member=member)


BOTH_WAYS = r"upgrade all nodes to 0\.8 first, or stop Shoal on all hosts"
LAST = Release("0.8.0", oldest="0.1.0")


def test_this_version_works_with_the_last_release() -> None:
    assert releases.admission_refusal(THIS_RELEASE, OLD, LAST, NEW) == ""
    releases.check_step(LAST, THIS_RELEASE)
    releases.check_step(THIS_RELEASE, LAST)
    releases.check_peer(LAST, THIS_RELEASE, "m1", "0.8.3")
    releases.check_none_too_old({"m1": "0.8.0", "m2": THIS_RELEASE.version}, THIS_RELEASE)


@pytest.mark.parametrize("earlier", ["0.1.0", "0.3.0", "0.7.9"])
def test_this_version_does_not_run_beside_earlier_releases(earlier: str) -> None:
    assert "too far" in releases.admission_refusal(THIS_RELEASE, OLD, Release(earlier), NEW)
    with pytest.raises(FailedPrecondition, match=rf"on m1 \({earlier}\): {BOTH_WAYS}"):
        releases.check_peer(LAST, THIS_RELEASE, "m1", earlier)
    with pytest.raises(FailedPrecondition, match=r"downgraded only as far as 0\.8"):
        releases.check_step(THIS_RELEASE, Release(earlier))


def test_refusal_names_each_host_that_is_too_old() -> None:
    running = {"w1": "", "m2": "0.8.0", "m1": "0.5.0"}
    with pytest.raises(FailedPrecondition, match=r"on m1 \(0.5.0\), w1 \(an older version\):"):
        releases.check_none_too_old(running, THIS_RELEASE)


@pytest.mark.parametrize("version", ["0.12.0", "1.0.0"])
def test_later_release_decides_whether_it_works_with_this_one(version: str) -> None:
    later = Release(version, oldest="0.8.0")
    releases.check_step(THIS_RELEASE, later)
    releases.check_step(later, THIS_RELEASE)
    releases.check_peer(THIS_RELEASE, later, "m1", "0.8.0")
    releases.check_peer(later, THIS_RELEASE, "m1", version)
    assert releases.admission_refusal(THIS_RELEASE, OLD, later, NEW) == ""
    with pytest.raises(FailedPrecondition, match=r"install 0\.11 on all nodes first$"):
        releases.check_step(THIS_RELEASE, Release(version, oldest="0.11.0"))


@pytest.mark.parametrize("other", ["0.10.0", "0.10.7", "0.11.0", "0.9.3", "0.11.0~rc1"])
def test_versions_one_minor_apart_work_together(other: str) -> None:
    assert releases.work_together(Release("0.10.2"), Release(other))


@pytest.mark.parametrize(
    ("wanted", "advice"),
    [("0.12.0", "install 0.11"), ("1.9.0", "--oldest"), ("0.8.9", "downgraded")],
)
def test_unknown_release_may_not_skip_a_minor_version(wanted: str, advice: str) -> None:
    with pytest.raises(FailedPrecondition, match=advice):
        releases.check_step(Release("0.10.2"), Release(wanted))


def test_a_host_may_catch_up_but_not_run_ahead() -> None:
    releases.check_peer(Release("0.12.0"), Release("0.13.0"), "m1", "0.16.0")
    with pytest.raises(FailedPrecondition, match=r"on m1 \(0\.12\.0\)"):
        releases.check_peer(Release("0.13.0"), Release("0.14.0"), "m1", "0.12.0")


def test_format_rises_to_the_newest_that_all_managers_support() -> None:
    worker = NodeRelease(id="w", hostname="w", is_manager=False)
    nodes = [manager("a"), manager("b", newest=Format(2, (3, 6))), worker]
    status = upgrade_status(nodes, Format())
    assert (status.format, status.rises_to) == (OLD, NEW)
    assert upgrade_status(nodes, NEW).rises_to is None
    assert upgrade_status([*nodes, manager("c", newest=OLD)], Format()).rises_to is None


@pytest.mark.parametrize(
    ("version", "obstacle"),
    [("", "not respond"), ("0.1.0", "runs 0.1.0"), ("0.2.0", "not ready")],
)
def test_one_manager_can_block_the_format_upgrade(version: str, obstacle: str) -> None:
    status = upgrade_status([manager("a"), manager("b", version, None)], Format())
    assert status.rises_to is None
    assert obstacle in status.obstacles[0]


def test_manager_lacking_the_current_format_is_named() -> None:
    assert "a lacks format" in upgrade_status([manager("a", newest=OLD)], NEW).obstacles[0]


def test_a_manager_joins_only_a_store_that_it_can_open() -> None:
    assert releases.admission_refusal(THIS_RELEASE, OLD, THIS_RELEASE, NEW) == ""
    assert "etcd 3.5" in releases.admission_refusal(THIS_RELEASE, NEW, THIS_RELEASE, OLD)
    assert "too far" in releases.admission_refusal(
        THIS_RELEASE, NEW, Release("0.11.0", "0.10.0"), NEW
    )
