"""The steps of a pass, each a child process of an agent: `STEP DIRECTORY BOOT_ID`.

    list                    on the target: writes the inventory of a partial copy
    send, send-final        on the source: reads that, and writes the changes of a volume
    receive                 on the target: applies those, and prints the progress in lines

`list` and `send` report a failure in their stream, so it ends at `receive`, which prints it.
"""

import os
import resource
import shutil
import sqlite3
import sys
import tempfile
from collections.abc import Callable
from contextlib import closing
from hashlib import sha256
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
from agent.volumes.moving.partial_copies import APPLIED, IN_USE, LISTED, locked
from agent.volumes.moving.receiver import Receiver
from agent.volumes.moving.sender import Sender
from shoal.model.errors import Conflict

FAILED = 3
"""The exit status after `PassFailed`. After any other, the partial copy is still of use."""
_FAILURES = (
    *(PassFailed, Interrupted, Conflict, OSError, sqlite3.Error, msgspec.MsgspecError),
    OverflowError,  # a file's time may be centuries away
)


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


def receive(
    directory: Path, boot: int, source: BinaryIO, report: Callable[[int], None]
) -> None:
    changes = read_messages(source)
    while isinstance(first := next(changes, None), Working):
        report(0)
    with locked(directory), closing(Inventory(directory, boot)) as inventory:
        listed = directory / LISTED
        if not listed.exists() or first != Begin(token := listed.read_text()):
            raise Conflict(IN_USE)
        listed.unlink()
        Receiver(inventory, report).run(changes)
        (directory / APPLIED).write_text(token)


def _print_progress(done: int) -> None:
    os.write(sys.stdout.fileno(), b"%d\n" % done)


def main(step: str, directory: str, boot_id: str) -> int:
    boot = int.from_bytes(sha256(boot_id.encode()).digest()[:7])
    source, output = sys.stdin.buffer, sys.stdout.buffer
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # one for each level of the tree
    try:
        if step == "list":
            list_copy(Path(directory), boot, output)
        elif step == "receive":
            receive(Path(directory), boot, source, _print_progress)
        else:
            sender = Sender(directory, Writer(output), boot, is_final=step == "send-final")
            sender.run(read_messages(source))
    except _FAILURES as error:
        is_interruption = isinstance(error, Interrupted | Conflict)
        if step == "receive":
            sys.stderr.write(f"{error}\n")
            return 1 if is_interruption else FAILED
        writer = Writer(output)
        writer.send(Failed(str(error), is_interruption))
        writer.flush()
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
