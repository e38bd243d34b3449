"""The connection to conmon, with a plain socket standing in for conmon."""

import socket
from pathlib import Path

import pytest

from agent.runtime.oci.attach import StdioConnection
from agent.runtime.oci.conmon import ATTACH
from agent.runtime.runtime import STDOUT


async def test_output_is_received_when_the_process_leaves_input_unread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(ATTACH)
        listener.listen()
        attachment = StdioConnection(tmp_path, stdin=True, half_close=True).attach()
        with listener.accept()[0] as conmon:
            await attachment.write(b"more than `head` wants")
            conmon.send(b"\x02first line")
    assert [item async for item in attachment] == [(STDOUT, b"first line")]
