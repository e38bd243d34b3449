"""A build context from a git repository on a plain web server."""

import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from agent.build.builder import context
from shoal.model.errors import InvalidArgument

pytestmark = pytest.mark.root

_MADE = """
git init -q -b trunk work; cd work; git config user.name a; git config user.email a@b
mkdir inner; echo 'FROM a' > Dockerfile; echo 'FROM b' > inner/Dockerfile; ln -s / inner/up
git add .; git commit -qm a; git tag v1; echo 'FROM c' > Dockerfile; git commit -qam b
with_submodule() {
    git checkout -qb $1 trunk; printf '[submodule "s"]\\npath=s\\nurl=%s\\n' $2 > .gitmodules
    git add .gitmodules; git update-index --add --cacheinfo 160000,$(git rev-parse v1),s
    git commit -qm s; git checkout -q trunk
}
with_submodule relative ../x.git; with_submodule local file://$PWD
git clone -q --bare . ../x.git; cd ../x.git; git update-server-info
"""


@pytest.fixture
def address(tmp_path: Path) -> Iterator[str]:
    served = tmp_path / "served"
    served.mkdir()
    subprocess.run(["sh", "-ec", _MADE], cwd=served, check=True)
    handler = partial(SimpleHTTPRequestHandler, directory=str(served))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/x.git"
        server.shutdown()


async def test_url_fragment_selects_ref_and_subdirectory(address: str, tmp_path: Path) -> None:
    for part, text in (("", "FROM c\n"), ("#v1", "FROM a\n"), ("#:inner", "FROM b\n")):
        place = tmp_path / f"at{len(part)}"
        place.mkdir()
        found = await context.fetch(address + part, place, "")
        assert found.dockerfile == text
        assert found.root is not None
        assert not (found.root / ".git").exists()


async def test_missing_ref_or_subdirectory_is_rejected(address: str, tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match=r"error fetching: .*v9"):
        await context.fetch(f"{address}#v9", tmp_path, "")
    (tmp_path / "again").mkdir()
    with pytest.raises(InvalidArgument, match="'none' is not a directory"):
        await context.fetch(f"{address}#:none", tmp_path / "again", "")


async def test_symlinks_are_resolved_inside_the_repository(
    address: str, tmp_path: Path
) -> None:
    found = await context.fetch(f"{address}#:inner/up/inner", tmp_path, "")
    assert found.root == tmp_path / "context" / "inner"


async def test_submodules_are_fetched_except_from_local_paths(
    address: str, tmp_path: Path
) -> None:
    found = await context.fetch(f"{address}#relative:s", tmp_path / "with", "")
    assert found.dockerfile == "FROM a\n"
    assert not list((tmp_path / "with").rglob(".git"))
    with pytest.raises(InvalidArgument, match="transport 'file' not allowed"):
        await context.fetch(f"{address}#local", tmp_path / "refused", "")
    await context.fetch(f"{address}?submodules=false#local", tmp_path / "without", "")
    assert not list((tmp_path / "without/context/s").iterdir())
