"""The examples in the source's docstrings give the results that they show."""

import doctest
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
MODULES = sorted(
    ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
    for package in ("agent", "manager", "shoal")
    for file in (ROOT / package).rglob("*.py")
    if "node_modules" not in file.parts and b" >>> " in file.read_bytes()
)


@pytest.mark.parametrize("module", MODULES)
def test_docstring_examples_give_the_shown_results(module):
    assert doctest.testmod(import_module(module), verbose=False).failed == 0
