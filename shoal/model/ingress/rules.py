"""Parses Traefik router rules to find the domains that they claim. Pure.

A rule is regenerated from the parse result, so Traefik reads exactly what was validated.
Traefik 2 matchers with several values are converted to Traefik 3 syntax.
"""

import re
from collections import deque
from collections.abc import Sequence

import msgspec

from shoal.model.ingress.domain_label import parse_domain

MAX_RULE = 8192
_MAX_DEPTH, _MAX_TARGETS = 20, 1000
_TOKEN = re.compile(r'`[^`]*`|"(?:[^"\\]|\\.)*"?|&&|\|\||\w+|\S')
_ONE_VALUE = ("Host", "HostRegexp", "Path", "PathPrefix", "PathRegexp", "Method", "ClientIP")
_NAME_AND_VALUE = ("Header", "HeaderRegexp", "Query", "QueryRegexp")
_MATCHERS = {name.lower(): name for name in (*_ONE_VALUE, *_NAME_AND_VALUE)} | {
    "hostheader": "Host",
    "headers": "Header",
    "headersregexp": "HeaderRegexp",
}
_PLACEHOLDER = re.compile(r"(?<!\\[pPx])\{[A-Za-z]\w*[:}]")


class Rule(msgspec.Struct, frozen=True):
    """A Traefik rule, and the (domain, path) pairs that it matches; "" matches any."""

    text: str
    targets: tuple[tuple[str, str], ...] = (("", ""),)

    @property
    def hosts(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(host for host, _ in self.targets if host))

    @property
    def matches_other_hosts(self) -> bool:
        """Whether it may match domains that it does not list."""
        return any(not host or host.startswith("*") for host, _ in self.targets)


def parse_rule(text: str) -> Rule:
    """Parse a rule; raises ValueError with a message for the user."""
    if len(text) > MAX_RULE:
        raise ValueError(f"a rule may have {MAX_RULE} characters, not {len(text)}")
    tokens = deque([*_TOKEN.findall(text), ""])
    rule = _alternatives(tokens, 0)
    if tokens[0]:
        raise _unexpected(tokens[0], "&& or ||")
    return rule


def host_rule(name: str) -> Rule:
    """Return the rule for a validated domain or wildcard."""
    if name.startswith("*"):
        return Rule(f"HostRegexp(`^[^.]+{re.escape(name[1:])}$`)", ((name, ""),))
    return Rule(f"Host(`{name}`)", ((name, ""),))


def _alternatives(tokens: deque[str], depth: int) -> Rule:
    rules = [_conditions(tokens, depth)]
    while _take(tokens, "||"):
        rules.append(_conditions(tokens, depth))
    return _any_of(rules)


def _any_of(rules: Sequence[Rule]) -> Rule:
    targets = dict.fromkeys(target for rule in rules for target in rule.targets)
    return Rule(" || ".join(rule.text for rule in rules), tuple(targets))


def _conditions(tokens: deque[str], depth: int) -> Rule:
    rule = _operand(tokens, depth)
    while _take(tokens, "&&"):
        other = _operand(tokens, depth)
        if len(rule.targets) * len(other.targets) > _MAX_TARGETS:
            raise ValueError(f"a rule may combine {_MAX_TARGETS} host names and paths at most")
        targets = ((a or c, b or d) for a, b in rule.targets for c, d in other.targets)
        rule = Rule(f"{rule.text} && {other.text}", tuple(dict.fromkeys(targets)))
    return rule


def _operand(tokens: deque[str], depth: int) -> Rule:
    if depth > _MAX_DEPTH:
        raise ValueError(f"a rule may be nested {_MAX_DEPTH} levels deep at most")
    if _take(tokens, "!"):
        return Rule(f"!{_operand(tokens, depth + 1).text}")
    if _take(tokens, "("):
        rule = _alternatives(tokens, depth + 1)
        _expect(tokens, ")")
        return _in_brackets(rule)
    word = tokens.popleft()
    if word.lower() not in _MATCHERS:
        raise _unexpected(word, f"one of {', '.join((*_ONE_VALUE, *_NAME_AND_VALUE))}")
    _expect(tokens, "(")
    values = [_value(tokens.popleft())]
    while _take(tokens, ","):
        values.append(_value(tokens.popleft()))
    _expect(tokens, ")")
    return _matcher(_MATCHERS[word.lower()], values)


def _matcher(name: str, values: Sequence[str]) -> Rule:
    text = f"{name}({', '.join(f'`{value}`' for value in values)})"
    if name in _NAME_AND_VALUE:
        if len(values) > 2 or (len(values) < 2 and name.startswith("Header")):
            raise ValueError(f"{text}: give a name and a value")
        return Rule(text)
    if len(values) > 1:
        return _in_brackets(_any_of([_matcher(name, [value]) for value in values]))
    if _PLACEHOLDER.search(values[0]):
        raise ValueError(
            f"{text} has a placeholder of Traefik 2: give a regular expression to HostRegexp or"
            " PathRegexp, such as HostRegexp(`.+`)"
        )
    if name == "Host":
        return host_rule(parse_domain(values[0]))
    if name not in ("Path", "PathPrefix"):
        return Rule(text)
    if not values[0].startswith("/"):
        raise ValueError(f"{text}: a path begins with /")
    return Rule(text, (("", values[0].rstrip("/")),))


def _value(token: str) -> str:
    if len(token) > 1 and token[0] == "`":
        return token[1:-1]
    if re.fullmatch(r'"([^\\`]|\\[\\"])*"', token):
        return re.sub(r"\\(.)", r"\1", token[1:-1])
    raise _unexpected(token, "a value in backticks, as in Host(`app.example.com`),")


def _in_brackets(rule: Rule) -> Rule:
    return Rule(f"({rule.text})", rule.targets)


def _take(tokens: deque[str], token: str) -> bool:
    return tokens[0] == token and bool(tokens.popleft())


def _expect(tokens: deque[str], token: str) -> None:
    if not _take(tokens, token):
        raise _unexpected(tokens[0], repr(token))


def _unexpected(token: str, expected: str) -> ValueError:
    found = f"has {token!r}" if token else "ends"
    return ValueError(f"the rule {found} where {expected} is expected")
