"""The emulated machine selects tests by parts of their names, so a rename could skip them."""

import re
from pathlib import Path

from tests.machine.test_debian import _CHOSEN

ROOT = Path(__file__).parents[2]


def test_each_name_that_the_machine_selects_matches_a_test():
    for file, expression in _CHOSEN.items():
        names = " ".join([file, *re.findall(r"def (test_\w+)", (ROOT / file).read_text())])
        for part in set(re.findall(r"\w+", expression)) - {"and", "or", "crun"}:
            assert part in names, f"no test in {file} matches {part}"
