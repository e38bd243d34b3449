"""The man page, generated from the argument parsers."""

import os

from argparse_manpage.manpage import Manpage

from shoal.cli.__main__ import VERBS, build_parser

_FILES = {
    "/etc/shoal/host.toml": "host configuration; keys are named like the flags of shoal host",
    "/run/shoal/docker.sock": "the Docker Engine API",
    "/var/lib/shoal": "volumes, images, and a manager's part of the store",
    "/usr/share/doc/shoal": "the manual",
}


def manual_page(version: str) -> str:
    os.environ["COLUMNS"] = "10000"  # man wraps the lines, so argparse must not
    parser = build_parser({verb.name for verb in VERBS})
    vars(parser)["man_short_description"] = "container platform behind the Docker Engine API"
    page = Manpage(parser)
    page.source, page.manual = f"Shoal {version}", "Shoal Manual"
    files = "".join(f".TP\n.I {path}\n{text}\n" for path, text in _FILES.items())
    return f"{page}\n.SH FILES\n{files}.SH SEE ALSO\n.BR docker (1)\n"
