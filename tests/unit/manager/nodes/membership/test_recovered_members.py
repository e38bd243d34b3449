"""After `--force-new-cluster`, this host must be the only member of etcd."""

from unittest.mock import AsyncMock, Mock

import pytest

from manager.nodes.membership.etcd_flags import PeerTLS
from manager.nodes.membership.etcd_member import EtcdMember
from manager.store.kv import Member
from shoal.common.host.config import HostConfig
from shoal.model.errors import NotFound, Unavailable
from shoal.model.ids import ClusterID, NodeID
from tests.doubles.simulated_store import SimulatedEtcd
from tests.unit.manager.store.simulated_store import simulated_store


def member_with_leftovers(state, etcd: SimulatedEtcd, kv) -> EtcdMember:
    """Return member 1, whose etcd still lists a voter and a learner after its restart."""
    (state / "etcd/data/member").mkdir(parents=True)
    config = HostConfig(state=str(state), address="192.0.2.1", etcd="true")
    host = AsyncMock(status=AsyncMock(return_value=Mock(etcd_argv=())))
    member = EtcdMember(config, NodeID("m1"), ClusterID("c"), PeerTLS("", "", ""), host, kv)
    etcd.members[1] = Member(1, "m1", (member.url,))
    etcd.members[2] = Member(2, "m2", ("https://192.0.2.2:2384",))
    etcd.members[3] = Member(3, "m3", ("https://192.0.2.3:2384",), is_learner=True)
    return member


async def test_recovery_removes_the_members_that_etcd_has_kept(tmp_path):
    async with simulated_store() as made:
        await member_with_leftovers(tmp_path, made.etcd, made.kv).recover()
        assert [member.name for member in await made.kv.member_list()] == ["m1"]


async def test_recovery_fails_if_another_member_stays(tmp_path, monkeypatch):
    async with simulated_store() as made:
        monkeypatch.setattr(made.kv, "member_remove", AsyncMock(side_effect=NotFound("gone")))
        with pytest.raises(Unavailable, match="still lists the members m2, m3"):
            await member_with_leftovers(tmp_path, made.etcd, made.kv).recover()
