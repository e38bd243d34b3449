"""Count the requests of `shoal outdated` in the access log of Debian's registry.

Each app has an image of its own, and shares that of its database with all others. A third of
the apps' tags have moved, and another third have a newer version.
"""

import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.e2e.cluster import build_images
from tests.e2e.published_apps import REGISTRY, PublishedApps, published_apps


def outdated(count: int) -> dict[str, Any]:
    build_images()
    names = [f"app{number}" for number in range(count)]
    with TemporaryDirectory() as directory, published_apps(Path(directory)) as apps:
        apps.publish("demo/web:1", "db:16", *(f"{name}:1.4" for name in names))
        for name in names:
            apps.deploy(name, web=f"{REGISTRY}/{name}:1.4", db=f"{REGISTRY}/db:16")
        apps.publish("demo/web:2", *(f"{name}:1.4" for name in names[::3]))
        apps.publish("demo/web:2", *(f"{name}:1.5" for name in names[1::3]))
        apps.new_requests()
        return {
            "apps": count,
            "images": count + 1,
            "first_check": _check(apps),
            "second_check": _check(apps),
            "last": _check(apps, "--last"),
        }


def _check(apps: PublishedApps, *flags: str) -> dict[str, Any]:
    began = time.monotonic()
    images = apps.outdated(*flags).values()
    return {
        "seconds": round(time.monotonic() - began, 2),
        "outdated": sum(image["State"] == "outdated" for image in images),
        "requests": apps.new_requests(),
    }
