"""The test of a total loss compares every listing, so a recovery can forget no feature."""

from collections.abc import Iterator

from shoal.cli.__main__ import VERBS, build_parser
from tests.e2e.listings import COMPARED, NOT_COMPARED

_LISTING_WORDS = {"ls", "list", "status", "show", "inspect"}


def commands(parser, *words: str) -> Iterator[tuple[str, bool]]:
    """Yield each command, and whether its name or its flags make it a listing."""
    for name, below in parser.commands.items():
        yield from commands(below, *words, name)
    if not parser.commands:
        flags = {flag for action in parser._actions for flag in action.option_strings}
        yield (
            " ".join(words),
            words[-1] in _LISTING_WORDS or bool(flags & {"--json", "--status"}),
        )


def test_every_listing_is_compared_or_excluded_with_a_reason():
    known = dict(commands(build_parser([verb.name for verb in VERBS])))
    listings, named = {name for name in known if known[name]}, {*COMPARED, *NOT_COMPARED}
    assert not listings - named, (
        "add these to tests/e2e/listings.py, and give them content in test_total_loss.py"
    )
    assert not named - known.keys()
    assert not COMPARED.keys() & NOT_COMPARED.keys()
    assert all(NOT_COMPARED.values())
