"""Recognizes words that look alike but mean the opposite, so that no hint suggests one."""

import re
lazy import difflib

_NEGATION = r"no[nt]?-?|un|dis|de|in|re(?=m)|skip-?|without-?|dont-?"
_PAIRS = (
    ("add create keep recover set", "delete drop remove rm unset"),
    ("enable on open start up", "close disable down off stop"),
    ("activate", "drain"),
    ("after", "before"),
    ("attach", "detach"),
    ("backup", "restore"),
    ("demote", "promote"),
    ("downgrade", "upgrade"),
    ("export", "import"),
    ("from", "to"),
    ("grant grants", "revoke"),
    ("login", "logout"),
    ("max", "min"),
    ("newest", "oldest"),
    ("pause", "resume"),
    ("since", "until"),
    ("with", "without"),
)
"""Each word on the left is the opposite of each word on the right."""


def are_opposites(one: str, other: str) -> bool:
    """Tell whether two names, of which one may have a typo, mean the opposite.

    >>> are_opposites("no-folow", "follow"), are_opposites("stay-on", "stay-off")
    (True, True)
    >>> are_opposites("nocache", "no-cache"), are_opposites("eploy", "deploy")
    (False, False)
    """
    return _negates(one, other) or _negates(other, one)


def _negates(word: str, other: str) -> bool:
    parts, other_parts = set(word.split("-")), set(other.split("-"))
    own, others = parts - other_parts, other_parts - parts
    if any(own & {*left.split()} and others & {*right.split()} for left, right in _PAIRS):
        return True
    negation = re.match(_NEGATION, word)
    if not negation or other.startswith(negation[0]):
        return False
    return _likeness(word[negation.end() :], other) > _likeness(word, other)


def _likeness(one: str, other: str) -> float:
    return difflib.SequenceMatcher(None, one, other).ratio()
