"""Takes a parsed Traefik rule apart: its domains, and what else it asks of a request. Pure.

The functions read `Rule.text`, in which each matcher has one spelling.
"""

import re
from collections import deque
from collections.abc import Callable, Sequence
from functools import lru_cache

Condition = str | bool
"""The text of a rule; True matches every request, and False none."""

_TOKEN = re.compile(r"\w+\(`[^`]*`(?:, `[^`]*`)?\)|&&|\|\||[!()]")
_HOST = ("Host(", "HostRegexp(")
_ANY_PATH = "PathPrefix(`/`)"
_Decide = Callable[[str, bool], Condition]
"""Replaces a matcher. Its second argument says whether the rule negates that matcher."""


def host_matchers(rule: str) -> list[str]:
    """Return the matchers for domains.

    >>> host_matchers("(Host(`a.test`) || HostRegexp(`^b`)) && Path(`/`)")
    ['Host(`a.test`)', 'HostRegexp(`^b`)']
    """
    return [word for word in _TOKEN.findall(rule) if word.startswith(_HOST)]


@lru_cache(maxsize=4096)
def at_host(rule: str, host_matcher: str) -> Condition:
    """Return what the rule asks of a request whose domain matches only `host_matcher`.

    >>> at_host("Host(`a.test`) && Path(`/x`) || Host(`b.test`)", "Host(`a.test`)")
    'Path(`/x`)'
    """

    def decide(matcher: str, _: bool) -> Condition:
        if matcher.startswith(_HOST):
            return matcher == host_matcher
        return True if matcher == _ANY_PATH else matcher

    return _rewritten(rule, decide)


def without_matchers(rule: str, names: tuple[str, ...], *, negated_too: bool) -> Condition:
    """Return a wider rule, in which the named matchers keep no request out.

    With `negated_too`, neither does any matcher that the rule negates.

    >>> without_matchers("Path(`/x`) && ClientIP(`::1`)", ("ClientIP",), negated_too=False)
    'Path(`/x`)'
    """

    def decide(matcher: str, is_negated: bool) -> Condition:
        is_dropped = matcher.partition("(")[0] in names or (negated_too and is_negated)
        return not is_negated if is_dropped else matcher

    return _rewritten(rule, decide)


def with_client_ips(rule: str, ranges_for: Callable[[str], Sequence[str]]) -> str:
    """Return the rule with the range of each `ClientIP` replaced by one or more others.

    >>> with_client_ips("!ClientIP(`::1`)", lambda text: [text, "::2"])
    '!(ClientIP(`::1`) || ClientIP(`::2`))'
    """

    def replaced(token: re.Match[str]) -> str:
        if not token[0].startswith("ClientIP("):
            return token[0]
        matchers = [f"ClientIP(`{text}`)" for text in ranges_for(token[0].split("`")[1])]
        return matchers[0] if len(matchers) == 1 else f"({' || '.join(matchers)})"

    return _TOKEN.sub(replaced, rule)


def _rewritten(rule: str, decide: _Decide) -> Condition:
    return _alternatives(deque([*_TOKEN.findall(rule), ""]), decide, is_negated=False)


def _alternatives(tokens: deque[str], decide: _Decide, *, is_negated: bool) -> Condition:
    groups = [[_operand(tokens, decide, is_negated=is_negated)]]
    while tokens[0] in ("&&", "||"):
        if tokens.popleft() == "||":
            groups.append([])
        groups[-1].append(_operand(tokens, decide, is_negated=is_negated))
    return _joined("||", [_joined("&&", group) for group in groups])


def _operand(tokens: deque[str], decide: _Decide, *, is_negated: bool) -> Condition:
    word = tokens.popleft()
    if word == "!":
        operand = _operand(tokens, decide, is_negated=not is_negated)
        return not operand if isinstance(operand, bool) else f"!({operand})"
    if word != "(":
        return decide(word, is_negated)
    inner = _alternatives(tokens, decide, is_negated=is_negated)
    tokens.popleft()
    return inner


def _joined(operator: str, operands: list[Condition]) -> Condition:
    decisive = operator == "||"
    if decisive in operands:
        return decisive
    texts = list(dict.fromkeys(text for text in operands if isinstance(text, str)))
    if not texts:
        return not decisive
    return texts[0] if len(texts) == 1 else f"({f' {operator} '.join(texts)})"
