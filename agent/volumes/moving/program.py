"""The steps of a pass, each a child process of an agent: `STEP DIRECTORY BOOT_ID`.

    list                    on the target: writes the inventory of a partial copy
    send, send-final        on the source: reads that, and writes the changes of a volume
    receive                 on the target: applies those, and prints the progress in lines

`list` and `send` report a failure in their stream, so it ends at `receive`, which prints it.
"""

import fcntl
import os
import resource
import shutil
import sqlite3
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import BinaryIO

import msgspec

from agent.volumes.moving.inventory import Inventory
from agent.volumes.moving.messages import (
    Begin,
    Failed,
    Interrupted,
    PassFailed,
    Working,
    Writer,
    read_messages,
)
from agent.volumes.moving.receiver import Receiver
from agent.volumes.moving.sender import Sender
from shoal.common.linux.libc import sync_file_system

FAILED = 3
"""The exit status after `PassFailed`. After any other, the partial copy is still of use."""
LISTED, APPLIED = "listed", "applied"
"""Files with the token of the last inventory: before its pass begins, and after it ends."""
_FAILURES = (PassFailed, OSError, sqlite3.Error, msgspec.MsgspecError)


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Keep others from a partial copy, and restart the time until it expires."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Interrupted("another command is moving the volume to this node") from None
        yield
    finally:
        os.close(descriptor)


def list_copy(directory: Path, boot: int, output: BinaryIO) -> None:
    """The inventory is spooled, because the pass changes it before the sender has read it."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryFile(dir=directory) as spool:
        with locked(directory), closing(Inventory(directory, boot)) as inventory:
            (directory / APPLIED).unlink(missing_ok=True)
            (directory / LISTED).write_text(token := os.urandom(16).hex())
            inventory.rebuild(progress := Writer(output))
            writer = Writer(spool)
            writer.send(Begin(token))
            for listing in inventory.listings():
                writer.send(listing, 100 * (1 + len(listing.stamps)))
                progress.advance(0)
            writer.end()
        spool.seek(0)
        shutil.copyfileobj(spool, output)
        output.flush()


def receive(directory: Path, boot: int, source: BinaryIO, report: Callable[[int], None]) -> None:
    changes = read_messages(source)
    while isinstance(first := next(changes, None), Working):
        report(0)
    with locked(directory), closing(Inventory(directory, boot)) as inventory:
        listed = directory / LISTED
        if not listed.exists() or first != Begin(token := listed.read_text()):
            raise Interrupted("another command is moving the volume to this node")
        listed.unlink()
        Receiver(inventory, report).run(changes)
        sync_file_system(directory)
        (directory / APPLIED).write_text(token)


def main(step: str, directory: str, boot_id: str) -> int:
    boot, source, output = int(boot_id.replace("-", ""), 16), sys.stdin.buffer, sys.stdout.buffer
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # one for each level of the tree
    try:
        if step == "list":
            list_copy(Path(directory), boot, output)
        elif step == "receive":
            receive(Path(directory), boot, source, lambda done: print(done, flush=True))
        else:
            sender = Sender(directory, Writer(output), boot, is_final=step == "send-final")
            sender.run(read_messages(source))
    except Interrupted as error:
        print(error, file=sys.stderr)
        return 1
    except _FAILURES as error:
        if step == "receive":
            print(error, file=sys.stderr)
            return FAILED
        writer = Writer(output)
        writer.send(Failed(str(error)))
        writer.flush()
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
