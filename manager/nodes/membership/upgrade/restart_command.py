"""`shoal restart`: restarts this host's daemons, one manager at a time.

`shoal.cli.__main__` imports it by name. It talks to the host's etcd member directly, because
it holds the restart lock while the daemons are stopped.
"""

import argparse
import asyncio
import signal
import sys
from collections.abc import Awaitable
from contextlib import AsyncExitStack
from pathlib import Path

from manager.nodes.membership.port_probe import is_listening
from manager.nodes.membership.upgrade.restart_lock import RestartTurn
from manager.store.etcd import connect
from manager.store.kv import KV
from shoal.common.aio.concurrent import first_error
from shoal.common.cluster.release_check import check_release
from shoal.common.host.config import HostConfig
from shoal.common.host.daemon_problems import crashing_daemons
from shoal.common.host.data_key_files import is_locked
from shoal.common.host.service.systemd_unit import (
    has_systemd,
    main_pid,
    require_root,
    unit_config,
)
from shoal.common.host.service.unit_restart import restart_unit
from shoal.common.log import set_up_logging
from shoal.model.errors import FailedPrecondition, Unavailable

_STATUS_ATTEMPTS = 10


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--now", action="store_true", help="do not wait for other managers")


def run(arguments: argparse.Namespace) -> int:
    require_root()
    if not has_systemd():
        raise FailedPrecondition(
            "systemd does not run here: stop `shoal host` and start it again"
        )
    set_up_logging("restart")
    config = unit_config()
    check_release(config)
    has_member = (Path(config.state) / "etcd" / "data").exists()
    try:
        if arguments.now or not has_member or not main_pid():
            restart_unit(config)
        else:
            with first_error():
                asyncio.run(_restart_in_turn(config))
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0


async def _restart_in_turn(config: HostConfig) -> None:
    async with connect(Path(config.state) / "etcd") as kv, AsyncExitStack() as stack:
        if not await _votes_with_others(kv):
            await asyncio.to_thread(restart_unit, config)
            return
        turn = RestartTurn(kv, is_listening, _report)
        try:
            await stack.enter_async_context(turn.taken())
        except Unavailable as error:
            raise Unavailable(
                f"not restarted: {error}. Try again when `shoal node ls` shows all managers"
                " as ready, or run `shoal restart --now`"
            ) from error
        await asyncio.to_thread(restart_unit, config)
        back = turn.wait_for_member() if is_locked(config) else turn.wait_for_host()
        await _unless_crashing(config, back)


async def _votes_with_others(kv: KV) -> bool:
    """Whether the local etcd member is one of several voting members.

    False if it is unresponsive: restarting it then cannot affect the quorum.
    """
    for _ in range(_STATUS_ATTEMPTS):
        try:
            return not (await kv.status()).is_learner and len(await kv.member_list()) > 1
        except Unavailable:
            await asyncio.sleep(1)
    return False


async def _unless_crashing(config: HostConfig, waiting: Awaitable[None]) -> None:
    """Wait, but raise the cause as soon as a daemon keeps crashing."""

    async def watch() -> None:
        while True:
            for crash in (await asyncio.to_thread(crashing_daemons, config.run)).values():
                raise FailedPrecondition(crash)
            await asyncio.sleep(1)

    async with asyncio.TaskGroup() as group:
        watching = group.create_task(watch())
        await waiting
        watching.cancel()


def _report(obstacle: str) -> None:
    sys.stderr.write(f"waiting: {obstacle}\n")
