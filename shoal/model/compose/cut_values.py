"""Tells a `$` that is part of a value, as in a password, from one that names a variable. Pure.

Interpolation leaves out the word after such a `$`. It may be a part of a secret, so no message
may repeat it.
"""

import re
from collections.abc import Set

_UNBRACED = re.compile(r"\$\$|(?P<joined>(?<=[A-Za-z0-9]))?\$(?P<word>[A-Za-z_]\w*)", re.ASCII)
_USUAL_NAME = re.compile(r"[A-Z]+\d?|[A-Z\d]*_[A-Z\d_]*|[a-z\d]*_[a-z\d_]*")


def cut_from_entry(template: str, unset: Set[str]) -> set[str]:
    """Return the words that an env file's value loses, unless it is only a variable.

    >>> unset = {"vq81", "UNSET"}
    >>> [cut_from_entry(value, unset) for value in ("k7$vq81", "$vq81", "k7!$UNSET")]
    [{'vq81'}, {'vq81'}, {'UNSET'}]
    >>> [cut_from_entry(value, unset) for value in ("$UNSET", "a${UNSET}", "k7$$vq81", "a$SET")]
    [set(), set(), set(), set()]
    """
    if template.startswith("$") and _USUAL_NAME.fullmatch(template[1:]):
        return set()
    return {match["word"] for match in _UNBRACED.finditer(template) if match["word"] in unset}


def cut_from_compose_file(text: str, unset: Set[str]) -> set[str]:
    """Return the words that values lose. Compose files often name variables without braces.

    >>> unset = {"apr1", "word", "HOST", "file"}
    >>> sorted(cut_from_compose_file("me:$apr1 pass$word http://$HOST; cat $file", unset))
    ['apr1', 'word']
    """
    return {
        word
        for match in _UNBRACED.finditer(text)
        if (word := match["word"]) in unset
        if match["joined"] is not None or not _looks_like_a_name(word)
    }


def _looks_like_a_name(word: str) -> bool:
    return bool(_USUAL_NAME.fullmatch(word)) or (word.isalpha() and word.islower())
