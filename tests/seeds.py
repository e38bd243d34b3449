"""A pytest plugin that gives random tests their seeds, and keeps the seeds that fail.

    @pytest.mark.seeds(20, full=200, fresh=50)
    def test_something(seed): ...

runs the seeds 0 to 19, or 0 to 199 with `--full`; 50 more from `--fresh-seed` on; and always
those that `failed_seeds.txt` lists for the test. `full` and `fresh` default to the first count.
Hypothesis tests get their seeds in the same way, without the marker.
"""

from pathlib import Path

import pytest

FAILED_SEEDS = Path("tests/failed_seeds.txt")


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("seeds")
    group.addoption("--full", action="store_true", help="run the long forms of tests")
    group.addoption("--seeds", type=int, help="how many histories each simulation runs")
    group.addoption("--seed", type=int, help="the only seed of each random test")
    group.addoption("--fresh-seed", type=int, help="also run the seeds from this one on")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "seeds(usual, full, fresh): see tests/seeds.py")


def failed_seeds(root: Path) -> dict[str, list[int]]:
    """Return the kept seeds of each test."""
    found: dict[str, list[int]] = {}
    for line in (root / FAILED_SEEDS).read_text("utf-8-sig").splitlines():
        if words := line.partition("#")[0].split():
            found.setdefault(words[0], []).extend(map(int, words[1:]))
    return found


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if _uses_hypothesis(metafunc.definition):
        metafunc.fixturenames.append("seed")
    if _marker(metafunc.definition):
        metafunc.parametrize("seed", _seeds(metafunc.definition))


def pytest_runtest_setup(item: pytest.Function) -> None:
    if _uses_hypothesis(item):
        import hypothesis  # the emulated machines do not have it

        hypothesis.seed(item.callspec.params["seed"])(item.obj)


def _uses_hypothesis(test: pytest.Function) -> bool:
    return getattr(test.obj, "is_hypothesis_test", False)


def _marker(test: pytest.Function) -> pytest.Mark | None:
    default = pytest.mark.seeds(1, fresh=3).mark if _uses_hypothesis(test) else None
    return test.get_closest_marker("seeds", default)


def _seeds(test: pytest.Function) -> list[int]:
    option = test.config.option
    if option.seed is not None:
        return [option.seed]
    fresh = ()
    if option.fresh_seed is not None:
        fresh = range(option.fresh_seed, option.fresh_seed + _count(test, "fresh"))
    more = range(option.seeds or 0) if test.nodeid.startswith("tests/simulation/") else ()
    return sorted({*(more or _fixed_seeds(test)), *_kept_seeds(test), *fresh})


def _count(test: pytest.Function, kind: str) -> int:
    marker = _marker(test)
    return marker.kwargs.get(kind, marker.args[0])


def _fixed_seeds(test: pytest.Function) -> range:
    return range(_count(test, "full" if test.config.option.full else "usual"))


def _kept_seeds(test: pytest.Function) -> list[int]:
    return failed_seeds(test.config.rootpath).get(_name(test), [])


def _name(test: pytest.Function) -> str:
    return test.nodeid.partition("[")[0]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function):
    report = yield
    if report.failed and report.when == "call" and _marker(item):
        seed = item.callspec.params["seed"]
        if seed not in (*_fixed_seeds(item), *_kept_seeds(item)):
            with (item.config.rootpath / FAILED_SEEDS).open("a") as file:
                file.write(f"{_name(item)} {seed}\n")
            note = f"Added seed {seed} to {FAILED_SEEDS}. Commit it with the fix."
            report.sections.append(("failed seed", note))
    return report
