"""Which node VRRP prefers, and the file that keepalived gets."""

import re
import subprocess
from pathlib import Path

import pytest

from agent.floating_ip.election import (
    DIRECTORY,
    configuration,
    priority,
    router_id,
)
from agent.floating_ip.state import KeepalivedFiles
from shoal.model.errors import Unavailable
from shoal.model.ingress.floating_ip import Candidate, FloatingPlan, Role
from tests.tools import tool


def plan(own: int | None, count: int = 3) -> FloatingPlan:
    nodes = tuple(Candidate(f"10.0.0.{n}", f"10.9.0.{n}") for n in range(1, count + 1))
    return FloatingPlan(address="10.0.0.250", candidates=nodes, own=own)


def priorities(role: Role, count: int, *, is_fit: bool, seconds: float = 0) -> list[int]:
    return [
        priority(plan(own, count), role, is_fit=is_fit, seconds=seconds) for own in range(count)
    ]


@pytest.mark.parametrize("count", [1, 2, 5, 40, 200])
def test_only_a_fit_node_displaces_a_holder_and_only_an_unfit_one(count: int) -> None:
    bands = [
        priorities(role, count, is_fit=is_fit)
        for is_fit in (False, True)
        for role in (Role.STANDBY, Role.HOLDER)
    ]
    edges = [edge for band in bands for edge in (min(band), max(band))]
    assert edges == sorted(edges)
    assert all(high < low for high, low in zip(edges[1::2], edges[2::2], strict=False))
    assert edges[0] > 0


def test_standby_nodes_do_not_claim_the_address_at_the_same_moment() -> None:
    assert len(set(priorities(Role.STANDBY, 40, is_fit=True))) == 40


def test_longer_holder_wins_but_never_counts_as_the_owner() -> None:
    new, old = (priorities(Role.HOLDER, 1, is_fit=True, seconds=s)[0] for s in (3, 10**7))
    assert new < old < 255


def test_waiting_node_and_former_candidate_stay_out_of_the_election() -> None:
    assert priority(plan(0), Role.WAITING, is_fit=True, seconds=0) == 0
    assert priority(plan(None), Role.STANDBY, is_fit=True, seconds=0) == 0


def test_clusters_on_one_lan_get_different_router_ids() -> None:
    found = {router_id(f"192.168.1.{n}") for n in range(1, 255)}
    assert len(found) == 254
    assert found <= set(range(1, 256))


def test_text_in_a_label_cannot_reach_the_file() -> None:
    odd = FloatingPlan(address="10.0.0.250", candidates=(Candidate("1.1.1.1", "x\n}"),))
    with pytest.raises(ValueError, match="Expected 4 octets"):
        configuration(odd, Candidate("10.0.0.1", "10.0.0.1"), lan="eth0", vrrp="eth0")


@pytest.mark.parametrize("name", ['a"b', "a\\b", "${_PWD}", "a$_PWD"])
def test_interface_that_cannot_be_quoted_is_refused_with_its_name(name: str) -> None:
    with pytest.raises(Unavailable, match=f"interface {re.escape(name)}: rename it"):
        configuration(plan(0), plan(0).candidates[0], lan=name, vrrp="eth0")


@pytest.mark.parametrize("name", ["enx001122334455", "lan#1", "a!b", "a{b}'$c", "ääääääa"])
@pytest.mark.parametrize("count", [1, 3])
def test_keepalived_accepts_the_file(tmp_path: Path, count: int, name: str) -> None:
    wanted = plan(0, count)
    text = configuration(wanted, wanted.candidates[0], lan=name, vrrp="shoal-mesh")
    (file := tmp_path / "conf").write_text(text.replace(DIRECTORY, str(tmp_path)))
    KeepalivedFiles(tmp_path).set_priority(100)
    done = subprocess.run(
        [tool("keepalived"), "--config-test", "-f", file], capture_output=True, text=True
    )
    assert (done.returncode, done.stderr) == (0, "")
