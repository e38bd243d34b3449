"""Compatibility of versions and store formats."""

import pytest

from shoal.model import releases
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import Format, MemberFormat, NodeRelease, upgrade_status

OLD, NEW = Format(1, (3, 4)), Format(1, (3, 5))


def manager(name: str, version: str = "0.2.0", newest: Format | None = NEW) -> NodeRelease:
    member = MemberFormat(version=version, current=OLD, newest=newest) if newest else None
    return NodeRelease(id=name, hostname=name, is_manager=True, version=version, member=member)


def test_version_0_3_works_with_both_earlier_releases() -> None:
    for earlier in ("0.1.0", "0.2.0"):
        assert releases.admission_refusal("0.3.0", OLD, earlier, NEW) == ""
        releases.check_peer("0.3.0", "0.3.1", "m1", earlier)
        assert not releases.are_adjacent(earlier, "0.4.0")


@pytest.mark.parametrize("other", ["0.9.0", "0.9.7", "0.10.0", "0.8.3", "0.10.0~rc1"])
def test_versions_one_minor_apart_work_together(other: str) -> None:
    assert releases.are_adjacent("0.9.2", other)


@pytest.mark.parametrize(
    ("wanted", "advice"),
    [("0.11.0", "install 0.10"), ("1.9.0", "0.10"), ("0.7.9", "downgraded")],
)
def test_skipping_a_minor_version_is_rejected(wanted: str, advice: str) -> None:
    with pytest.raises(FailedPrecondition, match=advice):
        releases.check_step("0.9.2", wanted)


def test_a_host_may_catch_up_but_not_run_ahead() -> None:
    releases.check_peer("0.2.0", "0.3.0", "m1", "0.6.0")
    with pytest.raises(FailedPrecondition, match="which m1 runs"):
        releases.check_peer("0.3.0", "0.4.0", "m1", "0.2.0")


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
    assert releases.admission_refusal("0.2.0", OLD, "0.3.0", NEW) == ""
    assert "etcd 3.5" in releases.admission_refusal("0.2.0", NEW, "0.2.0", OLD)
    assert "too far" in releases.admission_refusal("0.2.0", NEW, "0.4.0", NEW)
