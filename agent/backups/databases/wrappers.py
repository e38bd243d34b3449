"""Scripts that take the place of a temporary container's server, and keep it on its own.

They come first in `PATH`, so they see the server's final arguments, whichever entrypoint or
script builds them. An argument wins over a configuration file.
"""

import re
from pathlib import Path

from agent.backups.databases.database import Database, Launch

DIRECTORY = "/.shoal-servers"
_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def wrapped(database: Database, launch: Launch) -> Launch:
    """Make a launch use the scripts, also where its command gives the server's whole path."""
    by_path = re.compile(
        rf"(?<![^\s;&|])((?:/[\w.-]+)*/s?bin)/({'|'.join(database.servers)})(?!\S)"
    )
    own = [found[1] for word in launch.command for found in by_path.finditer(word)]
    path = ":".join((DIRECTORY, *own, launch.env.get("PATH", _DEFAULT_PATH)))
    command = tuple(by_path.sub(rf"{DIRECTORY}/\2", word) for word in launch.command)
    return Launch({**launch.env, "PATH": path}, command)


def write_wrappers(database: Database, directory: Path) -> None:
    directory.chmod(0o755)
    for name in database.servers:
        (file := directory / name).write_text(_script(database, name))
        file.chmod(0o755)


def _script(database: Database, name: str) -> str:
    return f"""#!/bin/sh
server=$(
    PATH=${{PATH#*{DIRECTORY}:}}
    for name in {name} {" ".join(database.servers)}; do command -v $name && exit; done
) || {{ echo "the image has no {name}" >&2; exit 127; }}
{database.stand_alone}
exec "$server" "$@"
"""
