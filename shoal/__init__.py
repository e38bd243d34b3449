"""The model, tools, supervisor and CLI that Shoal's programs share."""

import os
import sys
from types import TracebackType

__version__ = "0.9.0"

if sys.platform == "win32":
    sys.exit("Shoal does not run on Windows itself. Install it inside WSL: `wsl --install`.")


def _report_failed_start(
    kind: type[BaseException], error: BaseException, traceback: TracebackType | None
) -> None:
    sys.__excepthook__(kind, error, traceback)
    import runpy  # importing from this package would fail again if the error was in this file

    module = runpy.run_path(os.path.join(os.path.dirname(__file__), "failed_start.py"))
    module["answer_waiting_clients"](error, os.environ)


if "LISTEN_PID" in os.environ:  # before any import that a damaged file could break
    sys.excepthook = _report_failed_start

# `git pull` leaves a checkout's environment as it is, so this file must run on any Python.
if sys.version_info < (3, 15):
    _TOO_OLD = (
        f"Shoal {__version__} needs Python 3.15, but {sys.executable} is Python"
        f" {sys.version.split()[0]}. In a checkout, run scripts/install again."
    )
    raise ImportError(_TOO_OLD) if "LISTEN_PID" in os.environ else SystemExit(_TOO_OLD)

if not sys.flags.no_site:  # isolated programs start faster without pathlib
    from shoal import path_errors

    path_errors.raise_path_errors()
