"""An etcd member removed while offline deletes its data only once that is confirmed."""

import asyncio
import random
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from manager.nodes.membership.etcd_flags import PeerTLS
from manager.nodes.membership.etcd_join import (
    STANDING_SECONDS,
    MemberRemoved,
    RemoteMemberAPI,
    join_store,
    watch_for_removal,
)
from manager.nodes.membership.etcd_member import EtcdMember, StoreDamaged
from manager.nodes.membership.etcd_membership import AddedLearner
from manager.nodes.membership.secret_files import ManagerFiles
from shoal.common.host.config import HostConfig
from shoal.common.host.supervisor_messages import Pids, Reply
from shoal.common.pki.identity import Identity
from shoal.model.errors import ClusterError, NotFound, PermissionDenied, Unavailable
from shoal.model.ids import ClusterID, NodeID
from tests.doubles.simulated_store import SimulatedEtcd

pytestmark = pytest.mark.looptime


class Others:
    """Fake other managers that return the given responses in order.

    It also acts as the host's supervisor.
    """

    def __init__(self, *said: bool | ClusterError) -> None:
        self._said: Iterator[bool | ClusterError] = iter(said)

    async def has_member(self, peer_url: str) -> bool:
        assert peer_url == "https://10.0.0.1:2384"
        answer = next(self._said)
        if isinstance(answer, ClusterError):
            raise answer
        return answer

    def has_peers(self) -> bool:
        return True

    async def add_learner(self, name: str, peer_url: str) -> AddedLearner:
        raise AssertionError("not asked here")

    async def promote(self, member: int) -> None:
        raise AssertionError("not asked here")

    async def start_etcd(self, *_: object, **__: object) -> Reply:
        raise AssertionError("not asked here")

    async def stop_etcd(self, *, purge_state: bool) -> Reply:
        raise AssertionError("not asked here")

    async def status(self) -> Reply:
        return Reply(number=0, pids=Pids(1))


def member(state: Path, others: Others, *, data: bool) -> EtcdMember:
    config = HostConfig(state=str(state), address="10.0.0.1", etcd_port=2384)
    if data:
        (state / "etcd" / "data" / "member").mkdir(parents=True)
    kv = SimulatedEtcd(random.Random(1)).client()
    tls = PeerTLS(cert="", key="", ca="")
    return EtcdMember(config, NodeID("m1"), ClusterID("c"), tls, others, kv)


async def test_watch_raises_once_others_confirm_removal(tmp_path: Path) -> None:
    """A timeout, or a rejection because this node was demoted, proves nothing yet."""
    others = Others(Unavailable("no quorum"), PermissionDenied("a worker"), True, False)
    began = asyncio.get_running_loop().time()
    with pytest.raises(MemberRemoved):
        await watch_for_removal(member(tmp_path, others, data=True), others, lambda: False)
    assert asyncio.get_running_loop().time() - began == pytest.approx(4 * STANDING_SECONDS)


@pytest.mark.parametrize(("healthy", "data"), [(True, True), (False, False)])
async def test_others_are_not_queried_when_healthy_or_without_data(
    tmp_path: Path, healthy: bool, data: bool
) -> None:
    others = Others()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(10 * STANDING_SECONDS):
            await watch_for_removal(
                member(tmp_path, others, data=data), others, lambda: healthy
            )


async def test_manager_does_not_query_itself(tmp_path: Path) -> None:
    """Its last known state may be its own demotion."""
    config = HostConfig(state=str(tmp_path), address="127.0.0.1")
    others = RemoteMemberAPI(
        config, Mock(Identity), lambda: [config.manager_address], ManagerFiles(config)
    )
    with pytest.raises(Unavailable, match="no manager's address is known"):
        await others.has_member("https://127.0.0.1:2384")


@pytest.mark.parametrize(
    ("answer", "error"), [(Unavailable("no quorum"), "key is missing"), (True, "its secrets")]
)
async def test_member_without_its_data_key_keeps_its_data(
    tmp_path: Path, answer, error
) -> None:
    others, files = Others(answer), Mock(ManagerFiles)
    files.data_key.side_effect = NotFound("no key")
    with pytest.raises(Unavailable, match=error) as raised:
        await join_store(member(tmp_path, others, data=True), others, files, print)
    assert isinstance(raised.value, StoreDamaged) == (answer is True)
