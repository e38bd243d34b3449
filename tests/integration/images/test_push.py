"""Pushes and logins to Debian's docker-registry, on loopback."""

import random
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.images.image import Origin, Progress
from agent.images.on_disk.settings import ImageSettings
from agent.images.push import Pusher
from agent.images.registry.endpoints import RegistrySettings
from agent.images.registry.login import login
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.model.errors import NotFound, Unauthenticated, Unavailable
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.registry_auth import RegistryAuth
from tests.integration.images.moody_gateway import Gateway
from tests.loopback import free_port
from tests.polling import eventually
from tests.unit.agent.images.crafting import docker_archive, entry, pieces, sha, tar

pytestmark = pytest.mark.root

AUTH = RegistryAuth(username="tester", password="secret")
# The bcrypt hash of `secret`, at minimum cost.
USERS = "tester:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"
CONFIG = """
version: 0.1
storage: {{filesystem: {{rootdirectory: {root}/data}}}}
http: {{addr: 127.0.0.1:{port}}}
auth: {{htpasswd: {{realm: test, path: {root}/users}}}}
"""


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A registry with one user."""
    root, port = tmp_path_factory.mktemp("registry"), free_port()
    (root / "users").write_text(USERS)
    (root / "config.yml").write_text(CONFIG.format(root=root, port=port))
    with (root / "log").open("wb") as log:
        command = ["docker-registry", "serve", str(root / "config.yml")]
        server = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        wait_for(f"http://127.0.0.1:{port}/v2/")
        yield f"127.0.0.1:{port}"
    finally:
        server.kill()
        server.wait()


def wait_for(url: str) -> None:
    def asks_for_login() -> bool:
        try:
            urllib.request.urlopen(url, timeout=1).close()
        except urllib.error.HTTPError as error:
            error.close()
            return True
        return False

    eventually(asks_for_login, seconds=105, pause=0.05, ignoring=OSError, details=lambda: url)


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    store = ImageStore(tmp_path / "images", SystemClock())
    await store.open()
    return store


async def test_pushed_image_can_be_pulled_again(store: ImageStore, registry: str) -> None:
    name = f"{registry}/team/x"
    layers = tar(entry("a", b"1" * 50_000)), tar(entry("b", b"2"))
    [loaded] = await store.load(pieces(docker_archive(*layers, tags=(f"{name}:1",))))
    steps: list[Progress] = []
    pusher = Pusher(store)
    [reference] = pusher.tags(parse_reference(name))
    pushed = await pusher.push(reference, AUTH, steps.append)
    assert (reference.tag, pushed.tag) == ("1", "1")
    assert store.find(f"{name}@{pushed.digest}").id == loaded.image.id
    assert store.find(reference.full).origins[reference.full] is Origin.REGISTRY
    shown = [layer[7:19] for layer in loaded.image.layers]
    for layer in shown:
        told = [step.status for step in steps if step.layer == layer]
        assert told == ["Preparing", "Pushing", "Pushed"]
    steps.clear()
    assert await pusher.push(reference, AUTH, steps.append) == pushed
    assert [step.status for step in steps].count("Layer already exists") == len(shown)
    await store.remove(loaded.image.id, force=True)
    assert (await store.pull(f"{name}:1", AUTH)).id == loaded.image.id


async def test_damaged_layer_is_not_pushed(store: ImageStore, registry: str) -> None:
    name, layer = f"{registry}/damaged:1", tar(entry("a", b"right"))
    await store.load(pieces(docker_archive(layer, tags=(name,))))
    store.blob_path(sha(layer)).write_bytes(layer.replace(b"right", b"wrong"))
    with pytest.raises(NotFound, match="is missing or damaged"):
        await Pusher(store).push(parse_reference(name), AUTH, lambda _: None)
    with pytest.raises(NotFound):
        await store.puller.describe(name, AUTH)


@pytest.mark.slow
@pytest.mark.parametrize("moods", [[502, 504], [0, 0], [503, 0]])
async def test_layer_upload_is_retried_after_temporary_errors(
    store: ImageStore, registry: str, moods: list[int]
) -> None:
    gateway = Gateway(registry)
    gateway.moods["PUT"] = moods
    async with gateway.serving() as host:
        layer = tar(entry("a", random.Random(str(moods)).randbytes(3_000_000)))
        await store.load(pieces(docker_archive(layer, tags=(f"{host}/x:1",))))
        steps: list[Progress] = []
        pushed = await Pusher(store).push(parse_reference(f"{host}/x:1"), AUTH, steps.append)
        assert not moods
        assert "Retrying in 1 second" in [step.status for step in steps]
        assert (await store.puller.describe(f"{host}/x:1", AUTH)).digest == pushed.digest


@pytest.mark.slow
async def test_throttled_upload_is_retried(store: ImageStore, registry: str) -> None:
    gateway = Gateway(registry)
    gateway.moods["PUT"] = [429] * 3
    async with gateway.serving() as host:
        name = f"{host}/throttled:1"
        await store.load(pieces(docker_archive(tar(entry("throttled")), tags=(name,))))
        pushed = await Pusher(store).push(parse_reference(name), AUTH, lambda _: None)
        assert (await store.puller.describe(name, AUTH)).digest == pushed.digest


@pytest.mark.parametrize("status", [403, 405, 500])
async def test_push_succeeds_when_blob_head_requests_fail(
    store: ImageStore, registry: str, status: int
) -> None:
    gateway = Gateway(registry)
    gateway.always["HEAD", "blobs"] = status
    async with gateway.serving() as host:
        await store.load(pieces(docker_archive(tar(entry("a")), tags=(f"{host}/x:1",))))
        await Pusher(store).push(parse_reference(f"{host}/x:1"), AUTH, lambda _: None)


@pytest.mark.parametrize("source", ["has it", "lost it", "is forbidden"])
async def test_push_mounts_layers_from_another_repository(
    store: ImageStore, registry: str, source: str
) -> None:
    gateway, layer = Gateway(registry), tar(entry("base", source.encode()))
    async with gateway.serving() as host:
        base, app = f"{host}/mount/base:1", f"{host}/mount/app:1"
        [loaded] = await store.load(pieces(docker_archive(layer, tags=(base,))))
        if source == "lost it":
            await store.add_names(loaded.image.id, (), (f"{host}/gone@{sha(layer)}",))
        else:
            await Pusher(store).push(parse_reference(base), AUTH, lambda _: None)
        gateway.moods["POST"] = [403] if source == "is forbidden" else []
        await store.tag(base, app)
        steps: list[Progress] = []
        await Pusher(store).push(parse_reference(app), AUTH, steps.append)
        expected = "Mounted from mount/base" if source == "has it" else "Pushed"
        assert steps[-1].status == expected
        await store.remove(loaded.image.id, force=True)
        assert (await store.pull(app, AUTH)).id == loaded.image.id


async def test_manifests_are_retried_after_temporary_errors(
    tmp_path: Path, registry: str
) -> None:
    settings = ImageSettings(registries=RegistrySettings(retry_delays=(0, 0, 0, 0)))
    store, gateway = ImageStore(tmp_path / "images", SystemClock(), settings), Gateway(registry)
    await store.open()
    async with gateway.serving() as host:
        name = f"{host}/retried:1"
        [loaded] = await store.load(pieces(docker_archive(tar(entry("r")), tags=(name,))))
        await Pusher(store).push(parse_reference(name), AUTH, lambda _: None)
        gateway.moods["PUT"] = [502, 0]
        await Pusher(store).push(parse_reference(name), AUTH, lambda _: None)
        await store.remove(loaded.image.id, force=True)
        gateway.moods |= {"HEAD": [0, 0, 0, 503], "GET": [503, 408, 0, 0]}
        assert (await store.pull(name, AUTH)).id == loaded.image.id
        assert not any(gateway.moods.values())
        gateway.moods = {"HEAD": [500], "GET": [500] * 6}
        with pytest.raises(Unavailable, match="unexpected status 500"):
            await store.pull(name, AUTH)
        assert gateway.moods["GET"] == [500]


async def test_push_of_missing_tag_or_without_credentials_fails(
    store: ImageStore, registry: str
) -> None:
    name = f"{registry}/x"
    pusher = Pusher(store)
    with pytest.raises(NotFound, match="An image does not exist locally with the tag"):
        pusher.tags(parse_reference(name))
    await store.load(pieces(docker_archive(tar(entry("a")), tags=(f"{name}:1",))))
    with pytest.raises(NotFound, match="tag does not exist"):
        pusher.tags(parse_reference(f"{name}:2"))
    with pytest.raises(Unauthenticated, match="no basic auth credentials"):
        await pusher.push(parse_reference(f"{name}:1"), None, lambda _: None)


async def test_login_checks_credentials_and_reports_unreachable_registry(
    store: ImageStore, registry: str
) -> None:
    await login(registry, AUTH, store.registries)
    wrong = RegistryAuth(username="tester", password="guess")
    with pytest.raises(Unauthenticated, match="incorrect username or password"):
        await login(registry, wrong, store.registries)
    with pytest.raises(Unavailable, match="cannot be reached"):
        await login("127.0.0.1:9", AUTH, store.registries)
