"""What the programs of Shoal share: vocabulary, tools without rules, supervisor and CLI."""

from shoal import asyncio_timeout_fix

__version__ = "0.3.0"

asyncio_timeout_fix.patch_asyncio_timeout()  # before anything of Shoal waits
