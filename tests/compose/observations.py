"""Turns the output of `image/look` into facts that two engines can have in common."""

import re
from collections import defaultdict
from collections.abc import Mapping

_CHOSEN_BY_ENGINE = {
    r"\b[0-9a-f]{12}\b": "CONTAINER_ID",
    r"\b(10|172|192\.168)(\.\d+){2,3}\b": "PRIVATE_IP",
    r"\bfe80:[0-9a-f:]+": "LINK_LOCAL_IP",
    r"\bfd[0-9a-f]{2}:[0-9a-f:]+": "PRIVATE_IPV6",
    r"\b(192\.0\.2|198\.51\.100|203\.0\.113|198\.1[89]\.\d+)\.\d+\b": "HOST_IP",
}


def facts_of(output: str) -> dict[str, str]:
    """Return the values by fact, with names in place of IDs and assigned IP addresses."""
    for pattern, name in _CHOSEN_BY_ENGINE.items():
        output = re.sub(pattern, name, output)
    values = defaultdict(set)
    for line in output.splitlines():
        fact, _, value = line.partition("=")
        values[fact.strip()].add(" ".join(value.split()))
    return {fact: ", ".join(sorted(found)) for fact, found in values.items()}


def differences_of(docker: Mapping[str, object], shoal: Mapping[str, object]) -> list[str]:
    return [
        f"{fact}: {docker.get(fact, 'none')} => {shoal.get(fact, 'none')}".replace("\n", r"\n")
        for fact in sorted(docker.keys() | shoal.keys())
        if docker.get(fact) != shoal.get(fact)
    ]
