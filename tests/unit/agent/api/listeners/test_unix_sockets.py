"""The API's sockets are handed from one agent to the next."""

import os
import select
import socket
from pathlib import Path

from agent.api.listeners.unix_sockets import ListeningSockets


class PeerUpdater:
    """Stores descriptors like systemd, which drops hung-up ones."""

    def __init__(self) -> None:
        self.kept: dict[str, int] = {}

    async def keep_descriptor(
        self, name: str, descriptor: int, *, over_restarts: bool = False
    ) -> None:
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        if over_restarts and not poll.poll(0):
            self.kept[name] = os.dup(descriptor)

    def left(self) -> dict[str, int]:
        """Return the descriptors that the next agent inherits."""
        return {name: os.dup(descriptor) for name, descriptor in self.kept.items()}

    async def drop_descriptor(self, name: str) -> None:
        os.close(self.kept.pop(name))


async def test_next_agent_reuses_the_listening_socket(tmp_path: Path) -> None:
    path, keeper = tmp_path / "docker.sock", PeerUpdater()
    with await ListeningSockets(keeper, {}).open(path, -1):
        before = path.stat().st_ino
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))  # while no agent runs
        with await ListeningSockets(keeper, keeper.left()).open(path, -1) as taken_over:
            assert path.stat().st_ino == before
            taken_over.accept()[0].close()


async def test_socket_with_deleted_file_is_replaced(tmp_path: Path) -> None:
    path, keeper = tmp_path / "docker.sock", PeerUpdater()
    (await ListeningSockets(keeper, {}).open(path, -1)).close()
    path.unlink()
    later = ListeningSockets(keeper, keeper.left())
    with await later.open(path, -1):
        await later.close_unused()
        assert list(keeper.kept) == [f"listening-docker.sock-{path.stat().st_ino}"]
