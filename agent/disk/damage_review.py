"""Keeps the reports about damaged files up to date while the agent runs."""

import asyncio

from shoal.common.host.damaged_files import DamagedFiles

_SECONDS = 5.0


async def review_damaged_files(damaged: DamagedFiles) -> None:
    """Review now and then regularly, until cancelled: users delete files at any time."""
    while True:
        await asyncio.to_thread(damaged.review)
        await asyncio.sleep(_SECONDS)
