"""Releasing library pages to the kernel."""

import subprocess
import sys

_GIVE_BACK = """
import sys
from pathlib import Path
from shoal.common.linux.process_memory import StartupMemory
from shoal.supervisor.preload import preload
from shoal.supervisor.shared_modules import SHARED_MODULES
def held():
    lines = Path("/proc/self/smaps_rollup").read_text().splitlines()
    sizes = {line.split()[0]: int(line.split()[1]) for line in lines[1:]}
    return sizes["Rss:"] - sizes["Anonymous:"], sizes["Anonymous:"]
import grpc.aio, cryptography.x509, ssl
files, own = held()
StartupMemory().release()
fewer, same = held()
assert fewer < files / 2, (files, fewer)
assert same >= own, (own, same)
preload(SHARED_MODULES, ())
import asyncio
from cryptography.hazmat.primitives.asymmetric import ec
ec.generate_private_key(ec.SECP256R1())
ssl.create_default_context()
async def serve():
    server = grpc.aio.server()
    await server.start()
    startup.release()  # beside gRPC's threads
    await server.stop(None)
startup = StartupMemory()
asyncio.run(serve())
"""


def test_libraries_keep_working_after_their_pages_are_released() -> None:
    subprocess.run([sys.executable, "-c", _GIVE_BACK], check=True)
