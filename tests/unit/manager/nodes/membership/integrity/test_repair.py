"""A damaged copy is moved only after its member's removal, also across restarts."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from manager.nodes.membership.etcd_flags import PeerTLS
from manager.nodes.membership.etcd_member import EtcdMember, StoreDamaged
from manager.nodes.membership.integrity.repair import MAX_REPAIRS, Repair
from shoal.common.host.config import HostConfig
from shoal.common.host.data_key_files import sealed_key_path
from shoal.common.host.force_new_cluster_request import request_force_new_cluster
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.supervisor_messages import Pids, Reply
from shoal.model.errors import Unavailable
from shoal.model.store_health import store_damage

pytestmark = pytest.mark.looptime

ARGV = ("etcd-3.4", "--name=m1")


class DamagedHost:
    """A manager's state and supervisor. Each `repair()` is that of a new manager process."""

    def __init__(self, directory: Path) -> None:
        self.config = HostConfig(state=str(directory / "state"), run=str(directory / "run"))
        self.member = EtcdMember(self.config, "m1", "c", PeerTLS("", "", ""), self, None)
        self.argv, self.has_peers, self.discard = ARGV, True, AsyncMock()

    async def status(self) -> Reply:
        return Reply(number=0, pids=Pids(1), etcd_argv=self.argv)

    async def start_etcd(self, argv, env) -> None:
        self.argv = argv

    async def stop_etcd(self, *, purge_state: bool) -> None:
        assert not purge_state
        self.argv = ()

    def repair(self) -> Repair:
        return Repair(self.config, self.member, self.discard, lambda: self.has_peers)

    async def damage(self, content: str = "data") -> None:
        (self.member.data_directory / "member").mkdir(parents=True)
        (self.member.data_directory / "member/db").write_text(content)
        await self.repair().begin(StoreDamaged("It differs"))

    def kept(self) -> list[str]:
        return [db.read_text() for db in Path(self.config.state).glob("damaged/*/*/member/db")]

    async def obstacle(self) -> str:
        """Return the problem of a repair that does not go on, and has changed nothing."""
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(60):
                await self.repair().resume()
        assert (self.member.has_data, self.argv) == (True, ())
        return store_damage(HostProblems(self.config.run).all())


@pytest.fixture
def host(tmp_path: Path) -> DamagedHost:
    return DamagedHost(tmp_path)


async def test_intact_copy_is_left_alone(host: DamagedHost) -> None:
    await host.repair().resume()
    assert (host.argv, host.discard.await_count) == (ARGV, 0)


async def test_copy_is_set_aside_only_after_the_removal(host: DamagedHost) -> None:
    await host.damage()
    host.discard.side_effect = Unavailable("no quorum")
    assert "no quorum" in await host.obstacle()
    host.discard.side_effect = None
    for _ in range(2):  # the manager may crash before it joins
        await host.repair().resume()
        assert (host.member.has_data, host.kept()) == (False, ["data"])


async def test_only_copy_is_never_moved(host: DamagedHost) -> None:
    host.has_peers = False
    await host.damage()
    assert "No other manager has a copy" in await host.obstacle()
    host.discard.assert_not_awaited()


async def test_damaged_record_keeps_the_copy_out_of_use(host: DamagedHost) -> None:
    host.has_peers = False
    await host.damage()
    host.member.data_directory.with_name("damage.json").write_bytes(b"")
    assert "damage.json is damaged" in await host.obstacle()


async def test_forced_new_cluster_uses_an_outvoted_copy(host: DamagedHost) -> None:
    await host.damage()
    request_force_new_cluster(host.config.state)
    await host.repair().resume()
    assert (host.member.has_data, host.argv) == (True, ARGV)
    assert HostProblems(host.config.run).all() == ()


async def test_repeated_repairs_keep_one_copy_and_pause(host: DamagedHost) -> None:
    for number in range(MAX_REPAIRS):
        await host.damage(str(number))
        await host.repair().resume()
    await host.damage()
    assert f"replaced {MAX_REPAIRS} times in an hour" in await host.obstacle()
    assert host.kept() == [str(MAX_REPAIRS - 1)]


async def test_copy_is_used_again_when_its_key_is_back(host: DamagedHost) -> None:
    (host.member.data_directory / "member").mkdir(parents=True)
    await host.repair().begin(StoreDamaged("The key is missing", lacks_key=True))
    host.discard.side_effect = Unavailable("no quorum")
    assert "key is missing" in await host.obstacle()
    sealed_key_path(host.config).parent.mkdir()
    sealed_key_path(host.config).write_bytes(b"key")
    await host.repair().resume()
    assert (host.member.has_data, host.argv) == (True, ARGV)
