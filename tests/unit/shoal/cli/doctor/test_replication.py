"""`shoal doctor` on the requirements of replicated volumes."""

from pathlib import Path

import pytest

from shoal.cli.doctor.finding import CheckedHost, Level
from shoal.cli.doctor.replication import judge_ports, replication
from shoal.common.host.config import HostConfig
from shoal.common.host.programs import replication_support
from tests.unit.shoal.cli.doctor.test_network import listed

_GUARD = "table inet guard { chain in1 { type filter hook input priority 0; policy drop; %s } }"


def test_missing_requirement_is_a_problem_only_with_a_copy(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(replication_support, "DEVICES", {tmp_path / "fuse": "fuse"})
    host = CheckedHost(config=HostConfig(state=str(tmp_path)))
    (unused,) = replication(host)
    assert unused.level is Level.OK
    assert "modprobe fuse" in unused.says
    (host.config.replicated_volumes / "images" / "uid").mkdir(parents=True)
    (used,) = replication(host)
    assert used.level is Level.PROBLEM
    assert "modprobe fuse" in used.helps


@pytest.mark.root
def test_firewall_that_closes_the_ports_is_reported_until_the_advice_is_followed() -> None:
    (found,) = judge_ports(listed(_GUARD % "tcp dport 7946 accept;"), "shoal")
    rule = found.helps.split("`")[1].removeprefix("nft insert rule inet guard in1 ")
    assert list(judge_ports(listed(_GUARD % f"{rule};"), "shoal")) == []


def test_host_in_a_user_namespace_is_not_told_to_load_modules(monkeypatch) -> None:
    monkeypatch.setattr(replication_support, "IN_USER_NAMESPACE", True)
    (found,) = replication(CheckedHost(config=HostConfig()))
    assert "use a virtual machine" in found.says
