"""Parts of BuildKit's protocol, shared by `shoal deploy` and the builder."""

from typing import Annotated

import msgspec

from shoal.model.formats import go_file_mode

CAPABILITY = "security.capability"
"""The extended attribute that has a program's file capabilities."""

CHANGE_ID = "shoal.change-id"
"""A pseudo extended attribute that changes whenever the file does, whatever its mtime."""

BUILD_GROUP = "shoal.build-group"
"""A frontend attribute: builds with the same value rebuild a shared step only once."""

DIFF_COPY_BATCHES = "/moby.filesync.v1.FileSync/DiffCopyBatches"
"""A session method of `shoal deploy`: BuildKit's `DiffCopy` with many packets per message.

gRPC for Python takes about as long for a message as for reading ten small files.
"""

LIST_ROWS = "shoal-list-rows"
"""A header of `DIFF_COPY_BATCHES`: the builder also reads lists as rows of `ListedFile`.

They are in MessagePack, in the `data` of a list's packets. Python reads and writes them several
times as fast as a `Stat` for each file.
"""

_NOT_REGULAR = (
    go_file_mode.DIRECTORY | go_file_mode.SYMLINK | go_file_mode.FIFO | go_file_mode.SOCKET
)
_Unsigned = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
_Signed = Annotated[int, msgspec.Meta(le=(1 << 63) - 1)]


class ListedFile(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file, directory or link.

    Attributes:
        mode: with the bits of Go's os.FileMode.
        modified: in nanoseconds since 1970.
        link: the target of a symbolic link, or the first path of a hard-linked file.
        capability: the value of its attribute `security.capability`.
        change_id: differs after any change of the file; empty if the client does not send it.
    """

    path: str
    mode: _Unsigned
    uid: _Unsigned = 0
    gid: _Unsigned = 0
    size: _Signed = 0
    modified: _Signed = 0
    link: str = ""
    capability: bytes = b""
    change_id: bytes = b""

    @property
    def is_directory(self) -> bool:
        return bool(self.mode & go_file_mode.DIRECTORY)

    @property
    def is_regular(self) -> bool:
        return not (self.mode & _NOT_REGULAR or self.link)

    @property
    def is_hard_link(self) -> bool:
        return bool(self.link) and not self.mode & _NOT_REGULAR
