"""The package's build backend: setuptools, after the dashboard's page has been bundled.

It is a backend rather than a setuptools command, because setuptools turns a command's failure
into a warning when it makes an editable install.
"""

import shutil
import sys
from collections.abc import Callable
from typing import ParamSpec

if sys.platform == "win32":
    sys.exit("Shoal does not run on Windows itself. Install it inside WSL: `wsl --install`.")

from dashboard_bundle import ROOT, ensure_bundle
from setuptools import build_meta
from setuptools.build_meta import *  # noqa: F403  # the hooks that need no bundle

P = ParamSpec("P")


def _with_bundle(hook: Callable[P, str]) -> Callable[P, str]:
    def build(*arguments: P.args, **keywords: P.kwargs) -> str:
        ensure_bundle()
        # Otherwise setuptools would also pack earlier bundles, and modules that have moved.
        shutil.rmtree(ROOT / "build" / "lib", ignore_errors=True)
        return hook(*arguments, **keywords)

    return build


build_wheel = _with_bundle(build_meta.build_wheel)
build_sdist = _with_bundle(build_meta.build_sdist)
build_editable = _with_bundle(build_meta.build_editable)
