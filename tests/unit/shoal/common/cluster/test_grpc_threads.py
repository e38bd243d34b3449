"""A daemon keeps gRPC's threads, which could not start again without pids or descriptors."""

import subprocess
import sys

_FORKS = """
import asyncio, os, sys
import grpc.aio  # as the supervisor has, before it forks the daemon
from shoal.common.cluster.rpc import disable_fork_handlers

async def main():
    disable_fork_handlers()
    async with grpc.aio.insecure_channel(f"unix:{sys.argv[1]}") as channel:
        await channel.wait_for_state_change(channel.get_state(try_to_connect=True))
        before = set(os.listdir("/proc/self/task"))
        for _ in range(3):
            if not os.fork():
                os._exit(0)
            os.wait()
        print(len(before) > 1, len(before - set(os.listdir("/proc/self/task"))))

asyncio.run(main())
"""
_RECONNECTS = """
import asyncio, gc, resource, sys
import grpc.aio
from shoal.common.cluster.rpc import unconnected_channel

async def connect():
    async with grpc.aio.insecure_channel(f"unix:{sys.argv[1]}") as channel:
        await channel.wait_for_state_change(channel.get_state(try_to_connect=True))

async def main():
    async with unconnected_channel():
        await connect()
        gc.collect()
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
        await connect()
        print("survived")

asyncio.run(main())
"""


def test_grpc_keeps_its_threads_across_a_fork(tmp_path) -> None:
    command = [sys.executable, "-c", _FORKS, str(tmp_path / "nobody.sock")]
    assert subprocess.check_output(command, text=True, timeout=60).split() == ["True", "0"]


def test_channel_opened_without_descriptors_does_not_abort_the_process(tmp_path) -> None:
    command = [sys.executable, "-c", _RECONNECTS, str(tmp_path / "nobody.sock")]
    assert subprocess.check_output(command, text=True, timeout=60) == "survived\n"
