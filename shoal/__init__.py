"""The model, tools, supervisor and CLI that Shoal's programs share."""

import sys

__version__ = "0.5.0"

if sys.platform == "win32":
    sys.exit("Shoal does not run on Windows itself. Install it inside WSL: `wsl --install`.")

if not (sys.flags.isolated and sys.flags.no_site):  # `isolated_python` scripts use no asyncio
    from shoal import asyncio_timeout_fix

    asyncio_timeout_fix.patch_asyncio_timeout()  # before any Shoal code awaits

if sys.argv[:1] == ["-c"] and sys.argv[-2:] == ["agent.__main__", "manager.__main__"]:
    from shoal import upgrade_check

    upgrade_check.accept_moved_modules(sys.argv[1:-2])
