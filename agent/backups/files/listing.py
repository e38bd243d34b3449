"""Lists the regular files of a snapshot."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec

from shoal.common.backup.restic import Restic
from shoal.common.line_buffer import LineBuffer


class ListedFile(msgspec.Struct, frozen=True):
    """A line of `restic ls --json`."""

    type: str = ""
    path: str = ""
    size: int = 0

    @property
    def has_exact_path(self) -> bool:
        """JSON has lost the bytes of a name that is not UTF-8."""
        return "\ufffd" not in self.path


@asynccontextmanager
async def listed_files(
    restic: Restic, snapshot: str
) -> AsyncIterator[AsyncIterator[ListedFile]]:
    async with restic.output("ls", "--json", "--", snapshot) as output:
        yield _files(output)


async def _files(output: AsyncIterator[bytes]) -> AsyncIterator[ListedFile]:
    buffer = LineBuffer()
    async for chunk in output:
        for line in buffer.feed(chunk):
            if line.startswith(b"{"):
                entry = msgspec.json.decode(line, type=ListedFile)
                if entry.type == "file":
                    yield entry
