"""The steps of CI's tiers. They run one after the other, unless they are in the background."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

MAIN_JOB = ("tutorial", "cluster", "ingress", "network", "access", "canary")
"""The files of `tests/e2e` in the short tier. A file joins only when another leaves."""
CORE_UNITS = ("agent/task", "manager/orchestration", "manager/state")
"""The folders of `tests/unit` in the short tier, beside those of apps and backups."""


@dataclass(frozen=True)
class Step:
    """A command. `part` is its kind of tests, such as `unit` or `e2e`."""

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
    forbids_skips: bool = False
    """Each skip makes it incomplete, even one whose reason begins with `UNSUPPORTED`."""

    @property
    def is_pytest(self) -> bool:
        return self.command[0] == "pytest"

    @property
    def needs_sandbox(self) -> bool:
        return self.part not in ("static", "unit", "simulation")

    def refined(self, arguments: Sequence[str] = (), markers: Sequence[str] = ()) -> Step:
        """Add arguments and markers, if this step runs pytest."""
        if not self.is_pytest:
            return self
        return replace(
            self, command=(*self.command, *arguments), markers=(*self.markers, *markers)
        )

    def words(self) -> list[str]:
        expression = " and ".join(f"({marker})" for marker in self.markers)
        return [*self.command, *(["-m", expression] if expression else [])]


def pytest_step(part: str, *arguments: str, folders: Sequence[str] = ()) -> Step:
    paths = [f"tests/{folder}" for folder in folders or [part]]
    return Step(part, part, ("pytest", "-q", "--durations=10", *paths, *arguments))


def parallel(step: Step, *, workers: int, dist: str = "loadfile") -> Step:
    """These tests often wait for the kernel or for daemons, so three share two cores."""
    order = ["--no-loadscope-reorder"] if step.part == "e2e" else []  # its conftest.py sorts
    return step.refined([f"-n{workers}", f"--dist={dist}", *order], ["not alone"])


def alone(step: Step) -> Step:
    return replace(
        step.refined(markers=["alone"]), title=f"{step.title} alone", runs_alone=True
    )


def _side_by_side(e2e: Step, *, workers: int) -> tuple[Step, Step]:
    """One process has all tests of the shared cluster, which therefore starts only once."""
    shared = e2e.refined(markers=["not alone", "shared_cluster"])
    return (
        replace(shared, title=f"{e2e.title} cluster", in_background=True),
        parallel(e2e, workers=workers).refined(markers=["not shared_cluster"]),
    )


def _without(step: Step, files: Sequence[str]) -> Step:
    return step.refined([f"--ignore=tests/{file}" for file in files])


def _in_form(step: Step, *, full: bool) -> Step:
    return step.refined(["--full"]) if full else step.refined(markers=["not slow"])


def _in_spare_time(step: Step) -> Step:
    """For a step that only computes, beside others that often wait."""
    return replace(step, in_background=True, has_low_priority=True)


_TYPES = Step("static", "types", ("mypy",))
STATIC = (
    Step("static", "format", ("ruff", "format", "--check", ".")),
    Step("static", "lint", ("ruff", "check", ".")),
    replace(_TYPES, command=("mypy", "--num-workers=auto")),
    Step("static", "names in tests", ("ty", "check")),
    Step("static", "imports", ("lint-imports",)),
)
_WORKERS = ("-nauto", "--dist=worksteal")
_NO_DEADLINES = "--hypothesis-profile=ci"  # a busy machine would miss them
_PATIENT = "--timeout=1200"  # for a step of low priority
_UNIT_OPTIONS = (*_WORKERS, _NO_DEADLINES)
UNIT = pytest_step("unit", *_UNIT_OPTIONS, folders=["architecture", "properties", "unit"])
SIMULATION_OPTIONS = ("-nauto", "--maxschedchunk=2", _PATIENT)
_SIMULATION = pytest_step("simulation", *SIMULATION_OPTIONS)
_INTEGRATION = pytest_step("integration", folders=["contract", "integration"])
_CONTRACT = pytest_step("integration", folders=["contract"])
"""It has all of that part's tests that run alone. Collecting the others takes long."""
_E2E = pytest_step("e2e")
_SERIAL = (
    *map(alone, (_CONTRACT, _E2E)),
    *(replace(pytest_step(part), runs_alone=True) for part in ("upgrade", "faults")),
)
_MACHINE = pytest_step("machine", "--full")
_CI = (
    *(*STATIC, UNIT),
    *_side_by_side(_E2E, workers=2),
    _in_spare_time(_SIMULATION),  # its time is virtual
    parallel(_INTEGRATION, workers=2),
    *_SERIAL,
)
_MAIN_FILES = [f"e2e/test_{name}.py" for name in MAIN_JOB]
_MAIN = replace(pytest_step("e2e", folders=_MAIN_FILES), title="main job")
# Like the static checks, these read the whole source. Some also need the git history.
_ARCHITECTURE = replace(
    pytest_step("unit", *_UNIT_OPTIONS, "--dist=loadfile", _PATIENT, folders=["architecture"]),
    title="architecture",
)
_APP_FOLDERS = ["unit/manager/apps", "unit/manager/backup"]
_CORE_FOLDERS = [f"unit/{folder}" for folder in CORE_UNITS]
_OTHER_UNITS = _without(
    pytest_step("unit", *_UNIT_OPTIONS, folders=["properties", "unit"]),
    [*_APP_FOLDERS, *_CORE_FOLDERS],
)
# The steps below fill both cores, and each further process would collect the tests again.
_CORE = replace(pytest_step("unit", _NO_DEADLINES, folders=_CORE_FOLDERS), title="core units")
_APPS = replace(pytest_step("unit", _NO_DEADLINES, folders=_APP_FOLDERS), title="apps")
# pytest-asyncio marks each `async def` test, which may wait for real timers. The other tests
# in these folders only compute, mostly in virtual time, so they can wait for a processor.
_APPS_IN_REAL_TIME = replace(_APPS, title="apps in real time", markers=("asyncio",))
_APPS_IN_VIRTUAL_TIME = replace(
    _in_spare_time(_APPS.refined([*_WORKERS, _PATIENT], ["not asyncio"])),
    title="apps in virtual time",
)
_SHORT = (
    # The other steps use the processor time in which these wait for their daemons.
    *(replace(step, in_background=True) for step in _side_by_side(_MAIN, workers=0)),
    _APPS_IN_VIRTUAL_TIME,
    _APPS_IN_REAL_TIME,
    _CORE,
    alone(_MAIN),
)
CI_PARTS = tuple(dict.fromkeys(step.part for step in _CI))


def check_tier() -> list[Step]:
    return [step.refined(markers=["not root"]) for step in ci_tier(["static", "unit"])]


def short_tier() -> list[Step]:
    return [_in_form(step, full=False) for step in _SHORT]


def rest_tier(*, full: bool = False) -> list[Step]:
    """Return the static checks, and the tests of CI that the short tier lacks."""
    # In spare time mypy cannot have workers, because it gives them only 3 s to start.
    static = (_TYPES if step.title == _TYPES.title else step for step in STATIC)
    steps = [*map(_in_spare_time, static), _OTHER_UNITS]
    for step in _CI:
        if step.part == "simulation":
            steps.append(_in_spare_time(_ARCHITECTURE))
        if step.part not in ("static", "unit"):
            steps.append(_without(step, _MAIN_FILES) if step.part == "e2e" else step)
    return [_in_form(step, full=full) for step in steps]


def ci_tier(
    parts: Sequence[str] = CI_PARTS, *, machines: bool = False, full: bool = False
) -> list[Step]:
    steps = [_in_form(step, full=full) for step in _CI if step.part in parts]
    return [*steps, _MACHINE] if machines else steps


def files_of(steps: Sequence[Step]) -> set[str]:
    """Return the test files in the paths that these steps give to pytest."""
    words = (word for step in steps for word in step.command if word.startswith("tests/"))
    paths = {Path(word.partition("::")[0]) for word in words}
    return {
        str(file)
        for path in paths
        for file in ([path] if path.is_file() else path.rglob("test_*.py"))
    }
