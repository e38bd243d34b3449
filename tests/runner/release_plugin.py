"""A pytest plugin that runs each file in one step, and records its result at once."""

from collections import Counter
from collections.abc import Iterable

import pytest

from tests.runner.release_record import Pass, read_record
from tests.tools import UNSUPPORTED


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-at", metavar="COMMIT", help="record each file that passes")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.record_at and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(config.option.record_at))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Extend the marker `alone` to the whole file, before `-m` selects."""
    files = {item.path for item in items if item.get_closest_marker("alone")}
    for item in items:
        if item.path in files:
            item.add_marker(pytest.mark.alone)


class _Recorder:
    def __init__(self, commit: str) -> None:
        self._commit = commit
        self._expected: Counter[str] = Counter()
        self._finished: Counter[str] = Counter()
        self._seconds: Counter[str] = Counter()
        self._failed: set[str] = set()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._expect(item.nodeid for item in session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._expect(ids)

    def _expect(self, tests: Iterable[str]) -> None:
        self._expected = Counter(test.partition("::")[0] for test in tests)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._fail(report.fspath)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.fspath
        self._seconds[file] += report.duration
        if not (report.passed or _is_unsupported(report)):
            self._fail(file)
        elif report.when == "teardown" and file not in self._failed:
            self._finished[file] += 1
            if self._finished[file] == self._expected[file]:
                record = read_record()
                record.passes[file] = Pass(round(self._seconds[file]), self._commit)
                record.write()

    def _fail(self, file: str) -> None:
        self._failed.add(file)
        record = read_record()
        if record.passes.pop(file, None):
            record.write()


def _is_unsupported(report: pytest.TestReport) -> bool:
    match report.longrepr:
        case (_, _, reason) if report.skipped:
            return reason.removeprefix("Skipped: ").startswith(UNSUPPORTED)
    return False
