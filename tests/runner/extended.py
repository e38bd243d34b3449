"""The extended tier: every test in its long form, in parts of about an hour at most."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path

from tests.runner.plan import (
    SIMULATION_OPTIONS,
    STATIC,
    UNIT,
    Step,
    alone,
    parallel,
    pytest_step,
)

_TESTS = Path(__file__).parents[1]

GROUPS = {
    "simulation": {"apps": "lifecycle/* app_model/*", "other": "*"},
    "e2e": {
        "examples": "examples/*",
        "dashboard": "dashboard/*",
        "builds": "*build* *image* exact_copies git_* project_*",
        "databases": "database_* *data_upgrade *_variants mysql_* dump_*",
        "data": "*backup* *restore* *volume* *damaged* *disk* *data* total_loss app_recovery",
        "nodes": "*node* *host* *cluster* *mesh* floating_ip* *network* *server* faults leaks",
        "apps": "*app* *deploy* edits *roll* *start* *scal*",
        "other": "*",
    },
    "upgrade": {
        "apps": "app_adoption",
        "rolling": "rolling_upgrade too_old slow_restart",
        "direct": "direct_upgrade git_and_entry members replicated_snapshots",
        "other": "*",
    },
    "faults": {"random": "random_faults trial", "other": "*"},
    "machine": {"debian": "debian", "volumes": "replicated_volumes", "other": "*"},
}
"""The folders that are divided, with the patterns of each part's files.

A pattern matches a path in the folder, without `test_` and `.py`. A file belongs to the first
part that matches it, so a new file needs no entry here.
"""


def _divided(folder: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the name of each part of a folder, with its files."""
    left = {
        str(file.relative_to(_TESTS)): str(
            file.with_name(file.stem.removeprefix("test_")).relative_to(_TESTS / folder)
        )
        for file in sorted((_TESTS / folder).rglob("test_*.py"))
    }
    for name, patterns in GROUPS[folder].items():
        files = [
            file
            for file, short_name in left.items()
            if any(fnmatchcase(short_name, pattern) for pattern in patterns.split())
        ]
        left = {file: short_name for file, short_name in left.items() if file not in files}
        yield f"{folder}-{name}", files


def _steps(folder: str, name: str, paths: Sequence[str]) -> tuple[Step, ...]:
    step = replace(pytest_step(folder, folders=paths), title=name)
    match folder:
        case "simulation":
            return (step.refined(SIMULATION_OPTIONS),)
        case "e2e" | "integration":
            return parallel(step, workers=3), alone(step)
        case "upgrade":
            # That part is one file, in which each test has a sandbox of its own.
            dist = "load" if name == "upgrade-apps" else "loadfile"
            # A node that takes 15 s to restart loses its tasks, so only two tests run at once.
            return parallel(step, workers=2, dist=dist), alone(step)
        case _:
            return (step,)


def _parts() -> Iterator[tuple[str, tuple[Step, ...]]]:
    yield "static", STATIC
    yield "unit", (UNIT,)
    yield "integration", _steps("integration", "integration", ["contract", "integration"])
    for folder in GROUPS:
        for name, files in _divided(folder):
            yield name, _steps(folder, name, files)
    # Each file has engines of its own, and mostly waits for them.
    yield "compose", (pytest_step("compose", "-n2", "--dist=loadfile"),)
    for file in sorted((_TESTS / "hosts").glob("test_*.py")):
        name = file.stem.removeprefix("test_").replace("_", "-")
        # These tests print the versions that they ran with.
        yield name, (pytest_step(name, "-s", folders=[f"hosts/{file.name}"]),)


PARTS = dict(_parts())
NAMES = (*GROUPS, *PARTS)


def extended_tier(names: Sequence[str] = (), fresh_seed: int | None = None) -> list[Step]:
    """Return the steps of these parts and groups; of all parts, if there is no name."""
    arguments = ["--full"] if fresh_seed is None else ["--full", f"--fresh-seed={fresh_seed}"]
    return [
        step.refined(arguments)
        for part, steps in PARTS.items()
        for step in steps
        if not names or part in names or step.part in names
    ]
