"""The commands whose imports are all lazy also work over TLS, in a process of their own."""

import asyncio
import os
import subprocess
import sys

from tests.integration.access.port import Port
from tests.integration.access.test_app_limits import TOKENS
from tests.integration.access.test_deployer_limits import APP, named


async def test_lazy_command_connects_with_a_token(port: Port, tmp_path) -> None:
    await port.as_root("POST /services/create", named("shop_web", {APP: "shop"}))
    request = {"Apps": ["shop"], "Days": 30, "Addresses": ["127.0.0.1"]}
    token = (await port.as_root(f"POST {TOKENS}", request))["Token"]

    async def run(command: str) -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-m", "shoal.cli", *command.split()],
            env={"PATH": os.defpath, "HOME": str(tmp_path), "SHOAL_TOKEN": token},
            cwd=tmp_path,
            capture_output=True,
            text=True,
        )

    listed = await run("ps")
    assert (listed.returncode, listed.stderr) == (0, "")
    assert "shop" in listed.stdout
    await port.as_root(f"DELETE {TOKENS}/shop-ci")
    assert "shop-ci in SHOAL_TOKEN was revoked" in (await run("ps")).stderr
