"""A registry on the link of a scratch system, with busybox images for each architecture."""

import asyncio
import contextlib
import json
import socket
from collections.abc import Iterator, Mapping
from pathlib import Path
from threading import Thread

from aiohttp import web

from tests.integration.images.small_registry import KIND, Registry
from tests.systems.scratch_system import ScratchSystem
from tests.unit.agent.images.crafting import entry, oci_image, tar


def add_busyboxes(registry: Registry, roots: Mapping[str, Path]) -> dict[str, str]:
    """Tag each root's busybox with its architecture, and all as `multi`. Return the digests."""
    digests, listed = {}, []
    for architecture, root in roots.items():
        layer = tar(entry("busybox", (root / "bin/busybox").read_bytes(), mode=0o755))
        manifest, blobs = oci_image(layer, architecture=architecture)
        registry.blobs |= blobs
        digests[architecture] = registry.put(architecture, manifest)
        listed.append(
            {
                "mediaType": f"{KIND}manifest.v1+json",
                "digest": digests[architecture],
                "size": len(manifest),
                "platform": {"os": "linux", "architecture": architecture},
            }
        )
    index = {"schemaVersion": 2, "mediaType": f"{KIND}index.v1+json", "manifests": listed}
    digests["multi"] = registry.put("multi", json.dumps(index).encode(), index["mediaType"])
    return digests


@contextlib.contextmanager
def serving(registry: Registry, system: ScratchSystem, port: int) -> Iterator[None]:
    """Serve the registry at a port of the system."""
    with system.network():
        listener = socket.create_server(("", port))
    with listener, asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        server, loop = web.AppRunner(registry.app()), runner.get_loop()
        runner.run(server.setup())
        runner.run(web.SockSite(server, listener).start())
        thread = Thread(target=loop.run_forever)
        thread.start()
        try:
            yield
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            runner.run(server.cleanup())
