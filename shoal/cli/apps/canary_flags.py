"""The flags `--no-canary`, `--canary` and `--preview`."""

import argparse

from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.canary.settings import parse_share


def add_canary_arguments(parser: argparse.ArgumentParser, *, can_hold: bool = False) -> None:
    """Add `--no-canary`, and with `can_hold` the others. Each sets `canary` to its options."""
    group = parser.add_mutually_exclusive_group()
    parser.set_defaults(canary=CanaryOptions())
    group.add_argument(
        "--no-canary",
        action="store_const",
        const=CanaryOptions(skip=True),
        dest="canary",
        help="update without first testing the new version on a share of the requests, and"
        " accept URLs that answer with errors afterwards",
    )
    if not can_hold:
        return
    group.add_argument(
        "--canary",
        type=_share,
        metavar="PERCENT",
        help="send this share of visitors to the new version, until shoal promote or abort",
    )
    group.add_argument(
        "--preview",
        action="store_const",
        const=CanaryOptions(preview=True),
        dest="canary",
        help="serve the new version only at a private URL, until shoal promote or abort",
    )


def _share(text: str) -> CanaryOptions:
    try:
        return CanaryOptions(share=parse_share(text))
    except ValueError as error:
        hint = "; for no visitors, use --preview" if text.strip(" %") == "0" else ""
        raise argparse.ArgumentTypeError(f"{error}, not {text[:40]!r}{hint}") from error
