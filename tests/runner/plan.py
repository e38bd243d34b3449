"""The steps of each tier. They run one after the other, unless they are in the background."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

MAIN_JOB = ("tutorial", "cluster", "ingress", "network", "access", "canary")
"""The files of `tests/e2e` in the short tier. A file joins only when another leaves."""


@dataclass(frozen=True)
class Step:
    """A command. `--release PART` selects the steps of a part."""

    part: str
    title: str
    command: tuple[str, ...]
    markers: tuple[str, ...] = ()
    """Expressions for `pytest -m`, which a test must all match."""
    in_background: bool = False
    """The next steps run beside it."""
    has_low_priority: bool = False
    """It gets only the processor time that the others leave."""
    runs_alone: bool = False
    """It starts once the background steps have ended, except those of low priority."""

    @property
    def is_pytest(self) -> bool:
        return self.command[0] == "pytest"

    @property
    def needs_sandbox(self) -> bool:
        return self.part not in ("static", "unit", "simulation")

    def refined(self, arguments: Sequence[str] = (), markers: Sequence[str] = ()) -> "Step":
        """Add arguments and markers, if this step runs pytest."""
        if not self.is_pytest:
            return self
        return replace(
            self, command=(*self.command, *arguments), markers=(*self.markers, *markers)
        )

    def words(self) -> list[str]:
        expression = " and ".join(f"({marker})" for marker in self.markers)
        return [*self.command, *(["-m", expression] if expression else [])]


def _pytest(part: str, *arguments: str, folders: Sequence[str] = ()) -> Step:
    paths = [f"tests/{folder}" for folder in folders or [part]]
    return Step(part, part, ("pytest", "-q", "--durations=10", *paths, *arguments))


def _parallel(step: Step, *, workers: int) -> Step:
    """These tests often wait for the kernel or for daemons, so three share two cores."""
    order = ["--no-loadscope-reorder"] if step.part == "e2e" else []  # its conftest.py sorts
    return step.refined([f"-n{workers}", "--dist=loadfile", *order], ["not alone"])


def _alone(step: Step) -> Step:
    return replace(
        step.refined(markers=["alone"]), title=f"{step.title} alone", runs_alone=True
    )


def _side_by_side(e2e: Step, *, workers: int) -> tuple[Step, Step]:
    """One process has all tests of the shared cluster, which therefore starts only once."""
    shared = e2e.refined(markers=["not alone", "shared_cluster"])
    return (
        replace(shared, title=f"{e2e.title} cluster", in_background=True),
        _parallel(e2e, workers=workers).refined(markers=["not shared_cluster"]),
    )


def _without(step: Step, files: Sequence[str]) -> Step:
    return step.refined([f"--ignore=tests/{file}" for file in files])


def _in_form(step: Step, *, full: bool) -> Step:
    return step.refined(["--full"]) if full else step.refined(markers=["not slow"])


def _host(file: Path) -> Step:
    """The tests of one kind of host print the versions that they ran with."""
    part = file.stem.removeprefix("test_").replace("_", "-")
    return _pytest(part, "-s", folders=[f"hosts/{file.name}"])


_STATIC = (
    Step("static", "format", ("ruff", "format", "--check", ".")),
    Step("static", "lint", ("ruff", "check", ".")),
    Step("static", "types", ("mypy", "--num-workers=auto")),
    Step("static", "imports", ("lint-imports",)),
)
_UNIT = _pytest(
    "unit",
    "-nauto",
    "--dist=worksteal",
    "--hypothesis-profile=ci",  # no deadlines, which a busy machine would miss
    folders=["architecture", "properties", "unit"],
)
_SIMULATION = _pytest("simulation", "-nauto", "--maxschedchunk=2", "--timeout=1200")
_INTEGRATION = _pytest("integration", folders=["contract", "integration"])
_E2E = _pytest("e2e")
_SERIAL = (
    *map(_alone, (_INTEGRATION, _E2E)),
    *(replace(_pytest(part), runs_alone=True) for part in ("upgrade", "faults")),
)
_COMPOSE = replace(_pytest("compose"), runs_alone=True)
_MACHINE = _pytest("machine", "--full")
_RELEASE = (
    *(*_STATIC, _UNIT, _SIMULATION),
    *(_parallel(_INTEGRATION, workers=3), _parallel(_E2E, workers=3)),
    *(*_SERIAL, _COMPOSE, _MACHINE),
    *map(_host, sorted((Path(__file__).parents[1] / "hosts").glob("test_*.py"))),
)
_CI = (
    *(*_STATIC, _UNIT),
    *_side_by_side(_E2E, workers=2),
    _parallel(_INTEGRATION, workers=2),
    # The serial steps mostly wait, and the simulation's time is virtual.
    replace(_SIMULATION, in_background=True, has_low_priority=True),
    *_SERIAL,
)
_MAIN_FILES = [f"e2e/test_{name}.py" for name in MAIN_JOB]
_MAIN = replace(_pytest("e2e", folders=_MAIN_FILES), title="main job")
# These run the code of an earlier release, and need the git history.
_COMPATIBILITY_FILES = [
    f"architecture/test_{name}.py"
    for name in (
        *("accepted_input", "deploy_to_older_manager", "stored_records"),
        *("upgrade_check", "version_checks", "vocabulary"),
    )
]
_COMPATIBILITY = replace(
    _pytest("unit", "-nauto", "--dist=loadfile", folders=_COMPATIBILITY_FILES),
    title="compatibility",
)
_SHORT = (
    # The other steps use the processor time in which these wait for their daemons.
    *(replace(step, in_background=True) for step in _side_by_side(_MAIN, workers=0)),
    *(*_STATIC, _without(_UNIT, _COMPATIBILITY_FILES), _alone(_MAIN)),
)
PARTS = tuple(dict.fromkeys(step.part for step in _RELEASE))
CI_PARTS = tuple(dict.fromkeys(step.part for step in _CI))


def check_tier() -> list[Step]:
    return [step.refined(markers=["not root"]) for step in ci_tier(["static", "unit"])]


def short_tier() -> list[Step]:
    return [_in_form(step, full=False) for step in _SHORT]


def rest_tier(*, full: bool = False) -> list[Step]:
    """Return the tests of CI that the short tier lacks."""
    others = (
        _without(step, _MAIN_FILES) if step.part == "e2e" else step
        for step in _CI
        if step.part not in ("static", "unit")
    )
    return [_in_form(step, full=full) for step in (_COMPATIBILITY, *others)]


def ci_tier(
    parts: Sequence[str] = CI_PARTS, *, machines: bool = False, full: bool = False
) -> list[Step]:
    steps = [_in_form(step, full=full) for step in _CI if step.part in parts]
    return [*steps, _MACHINE] if machines else steps


def release_tier(parts: Sequence[str] = (), fresh_seed: int | None = None) -> list[Step]:
    # The second plugin imports the first, and pytest refuses a plugin that is imported already.
    arguments = ["--full", "-ptests.seeds", "-ptests.runner.release_plugin"]
    if fresh_seed is not None:
        arguments.append(f"--fresh-seed={fresh_seed}")
    return [step.refined(arguments) for step in _RELEASE if step.part in (parts or PARTS)]


def files_of(steps: Sequence[Step]) -> set[str]:
    """Return the test files in the paths that these steps give to pytest."""
    paths = {Path(word) for step in steps for word in step.command if word.startswith("tests/")}
    return {
        str(file)
        for path in paths
        for file in ([path] if path.is_file() else path.rglob("test_*.py"))
    }
