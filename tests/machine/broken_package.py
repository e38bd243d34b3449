"""A later version of the package, in which the part that /etc/broken names fails."""

from pathlib import Path

from tests.machine.test_package_upgrade import NEXT
from tests.systems.packages import as_version

_CHECK = """

def _fail_if_broken(part):
    from pathlib import Path

    if Path("/etc/broken").exists() and Path("/etc/broken").read_text().strip() == part:
        raise RuntimeError(f"broken {part}")

"""
_IN_FUNCTION = """
def {function}(*arguments, _working={function}):
    _fail_if_broken("{part}")
    return _working(*arguments)
"""
_ADDITIONS = {
    "agent/__main__.py": _IN_FUNCTION.format(function="main", part="agent"),
    "manager/__main__.py": _IN_FUNCTION.format(function="main", part="manager"),
    "shoal/supervisor/run.py": _IN_FUNCTION.format(
        function="run_supervisor", part="supervisor"
    ),
    "shoal/common/log.py": '_fail_if_broken("import")\n',
}
CONSISTENT = "dpkg --audit; apt-get -qq check; dpkg-query -W -f '${db:Status-Status}' shoal"
"""Prints `installed`, and nothing else."""
BUILDS = "ls /usr/lib/shoal/versions | cut -d- -f1"


def broken_package(package: Path, directory: Path) -> Path:
    additions = {name: _CHECK + code for name, code in _ADDITIONS.items()}
    return as_version(package, NEXT, directory, additions=additions)
