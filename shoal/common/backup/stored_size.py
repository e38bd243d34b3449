"""Finds the least room that the restore of a snapshot takes."""

import msgspec

from shoal.common.backup.restic import Restic
from shoal.model.errors import FailedPrecondition


class _Statistics(msgspec.Struct, frozen=True):
    total_size: int


async def stored_size(restic: Restic, snapshot: str) -> int:
    """Return the bytes of a snapshot's distinct, compressed data. It reads all directories.

    Unlike the snapshot's size, this counts no hole and no hard link.
    """
    printed = await restic.run(
        "stats", "--no-lock", "--json", "--mode=raw-data", "--", snapshot
    )
    try:
        return msgspec.json.decode(printed[printed.find(b"{") :], type=_Statistics).total_size
    except msgspec.MsgspecError as error:
        raise FailedPrecondition(f"cannot read restic's statistics: {error}") from error
