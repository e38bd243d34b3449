"""Review apps from real files, against the managers' checks and controllers in virtual time."""

import asyncio
import contextlib
import subprocess
import tempfile
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch
from urllib.parse import parse_qs, urlsplit

import msgspec
import pytest
from msgspec.structs import replace

from manager.agents import agent_http
from manager.apps.commands.editor import Editor
from manager.apps.commands.editor_settings import editor_settings
from manager.apps.commands.removal import AppRemover
from manager.apps.commands.settings_requests import SettingsRequests
from manager.apps.commands.settings_rollout import SettingsRollout
from manager.apps.history.settings import SECRET, VARIABLE
from manager.apps.history.source_history import app_files
from manager.apps.services.spec_entries import container_of
from manager.apps.volumes.volume_removal import VolumeNodes
from manager.automation.review_apps.claims import ending
from manager.automation.review_apps.requests import claim_review
from manager.backup.take_over import paused_work
from manager.backup.volumes.coverage import all_volumes
from manager.cluster_objects.secrets_and_configs import secret_bytes
from shoal.cli.apps.deploy.review_deploy import ReviewDeploy
from shoal.cli.apps.project_folder import ProjectFolder
from shoal.cli.compose.project_options import ProjectOptions
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.api import Role
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.access.records import AppUser
from shoal.model.api.apps.deploys import AppRemoval, DeployRequest
from shoal.model.api.apps.review_apps import ReviewRequest
from shoal.model.api.apps.settings import SecretsChange, VariablesChange
from shoal.model.api.hosts import NODE_DOWN, Inventory, InventoryItem
from shoal.model.api.routes.git_routes import REVIEW_FILES_REMOVE
from shoal.model.apps.records import Commit
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Delete, Update
from shoal.model.defaults import endpoint_of, mounts_in
from shoal.model.errors import Conflict, InvalidArgument, PermissionDenied
from shoal.model.git.reviews import LIFETIME, ReviewApp, review_app_name, review_scope
from shoal.model.git.sources import GitBranch
from shoal.model.ingress.routes import urls_of
from shoal.model.states import NodeState
from shoal.model.volumes.locations import OutdatedCopy
from tests.integration.compose.settings_app import ORIGIN, SettingsApp, with_app
from tests.unit.manager.api.manager_api import WORKER
from tests.unit.manager.apps.networks.test_domains import change as add_domain

NAME, SHARED = review_app_name("shop", "pr-1"), review_scope("shop")
URL = f"https://{NAME}.review.test"
SHOP = """\
services:
  web:
    image: web:1
    x-shoal-domain: ${DOMAIN:-shop.test}
    ports: ["${PORT:-8080}:80"]
    environment: {KEY: "${KEY}", URL: "${SHOAL_REVIEW_URL:-}"}
    secrets: [token]
  db: {image: "db:1", volumes: ["data:/data"]}
volumes:
  data: {name: shop_data}
"""
PLAIN = "services: {web: {image: 'web:1'}}"


class Agent:
    """Has the volumes in `Reviews.volumes`, and is a registry."""

    def __init__(self, reviews, node):
        self._reviews, self._node = reviews, node

    async def fetch(self, request, _):
        volumes, url = self._reviews.volumes, urlsplit(request.target)
        if url.path == "/volumes":
            own = [name for node, name in volumes if node == self._node and url.query]
            own = [name for name in own if name.startswith(NAME)]  # the others have no label
            return 200, msgspec.json.encode({"Volumes": [{"Name": name} for name in own]})
        if request.method == "DELETE":
            volumes.remove((self._node, parse_qs(url.query)["name"][0]))
            return 204, b""
        if url.path == REVIEW_FILES_REMOVE.path(app=NAME):
            return 204, b""
        headers = {"X-Registry-Auth": ""}
        return await self._reviews.cluster.answer(self._node, request.target, headers)


class Reviews:
    """Stands in for the CLI's client."""

    def __init__(self, app: SettingsApp):
        self.app, self.cluster, self.memory = app, app.cluster, app.cluster.memory
        self.headers, self.volumes = {}, set()

    async def call(self, _method, _path, _kind, body):
        return await claim_review(self.app.operations, "shop", body, self.app.clock.now())

    async def get(self, _path, _kind):
        return []

    async def project(self, compose, request, files=None, tracked=(), shell=None):
        with tempfile.TemporaryDirectory() as folder:
            for name, text in {"compose.yaml": compose, **(files or {})}.items():
                Path(folder, name).write_text(text)  # noqa: ASYNC240
            for words in (["init", "-q"], ["add", "compose.yaml", *tracked]):
                subprocess.run(["git", *words], cwd=folder, check=True)  # noqa: ASYNC221
            options = ProjectOptions(
                directory=Path(folder), environment=shell or {}, name="shop"
            )
            review = await ReviewDeploy.begin(self, ProjectFolder(options), request)
            return review.adapt(await review.load(self))

    async def deploy(
        self, compose=SHOP, name="pr-1", domain="review.test", dry_run=False, **more
    ):
        request = ReviewRequest(name=name, domain=domain, dry_run=dry_run)
        project = await self.project(compose, request, **more)
        await self.call("", "", None, request)
        sent = DeployRequest(
            document=project.document,
            files=project.files,
            written=project.written,
            variables=project.variables,
            origin=ORIGIN,
            confirmed=(),
        )
        intent = await self.app.deployer.project(project.name, sent)
        if dry_run:
            return await self.app.deployer.dry_run(intent)
        verdict = await self.cluster.roll_out(intent, 0)
        assert verdict.succeeded or "the ingress is off" in verdict.summary  # for a token
        return verdict

    async def change(self, app, request):
        requests = SettingsRequests(self.app.operations, self.app.clock, app)
        is_secret = isinstance(request, SecretsChange)
        checked = await (requests.of_secrets if is_secret else requests.of_variables)(request)
        intent = checked.intent(app, SECRET if is_secret else VARIABLE)
        await asyncio.sleep(1)
        rollout = SettingsRollout(self.app.operations, self.app.deployer, intent, request)
        await rollout.begin()
        await rollout.run(lambda _: asyncio.sleep(0))

    async def share(self, key="test", token=b"review"):
        await self.change(SHARED, VariablesChange(set={"KEY": key}))
        await self.change(SHARED, SecretsChange(set={"token": token}))

    def spec(self, service="web"):
        return self.memory.service_named(f"{NAME}_{service}").spec

    def values(self):
        container = container_of(self.spec())
        secret = self.memory.secret(container.secrets[0].secret_id)
        return container.env[0], secret_bytes(self.app.operations.sealer, secret)

    def traces(self):
        return [one.id for one in self.memory.objects() if NAME in repr(one)]

    async def end(self):
        review = self.memory.keyed(ReviewApp, NAME)
        await self.cluster.manager.write(ending(review, self.app.clock.now()))

    @contextlib.asynccontextmanager
    async def leading(self):
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.cluster.manager.run_row("review apps"))
            yield
            task.cancel()


def with_reviews(test):
    async def run(app: SettingsApp):
        reviews = Reviews(app)
        with patch.object(agent_http, "agent_client", lambda _, node: Agent(reviews, node)):
            await test(reviews)

    return with_app(run)


def limited(*apps):
    return acting_as(
        Caller(kind=CallerKind.PERSON, name="ci", role=f"deployer of {','.join(apps)}")
    )


@with_reviews
async def test_review_app_runs_beside_production_with_nothing_of_it(reviews: Reviews):
    await reviews.app.set(KEY="live")
    await reviews.app.set_secret(token=b"live")
    await reviews.app.deploy(SHOP)
    with pytest.raises(InvalidArgument, match="shoal env set --review KEY=VALUE --app shop`"):
        await reviews.deploy(files={".env": "KEY=live"}, shell={"KEY": "live"})
    await reviews.change(SHARED, VariablesChange(set={"KEY": "test"}))
    with pytest.raises(InvalidArgument, match="shoal secret set --review token --app shop`"):
        await reviews.deploy()
    await reviews.share()
    assert (await reviews.deploy(dry_run=True)).changes
    assert not reviews.traces()
    await reviews.deploy()
    assert reviews.values() == ("KEY=test", b"review")
    assert f"URL={URL}" in container_of(reviews.spec()).env
    assert urls_of(reviews.spec()) == (URL,)
    assert mounts_in(reviews.spec("db"))[0].source == f"{NAME}_data"
    assert {v.app: v.is_excluded for v in all_volumes(reviews.memory)} == {
        "shop": False,
        NAME: True,
    }
    assert not (await reviews.deploy(domain="")).changed


@with_reviews
async def test_later_of_a_shared_and_an_own_value_counts_from_the_next_deploy(reviews: Reviews):
    await reviews.share()
    await reviews.deploy()
    await reviews.change(NAME, VariablesChange(set={"KEY": "own"}))
    await reviews.deploy()
    assert reviews.values() == ("KEY=own", b"review")
    with limited("shop", SHARED):
        await reviews.share("second", b"second")
    assert reviews.values() == ("KEY=own", b"review")
    await reviews.deploy(dry_run=True)
    with limited(NAME):
        await reviews.deploy()
    assert reviews.values() == ("KEY=second", b"second")
    await reviews.change(SHARED, SecretsChange(remove=("token",)))
    with pytest.raises(InvalidArgument, match="shoal secret set --review token --app shop`"):
        await reviews.deploy()


@with_reviews
async def test_stored_files_are_rendered_as_a_review_app_again(reviews: Reviews):
    await reviews.share()
    await reviews.deploy()
    await reviews.change(
        NAME, VariablesChange(set={"DOMAIN": "other.test", "PORT": "81", "KEY": "x"})
    )
    view, sealer = reviews.memory, reviews.app.operations.sealer
    kept = app_files(view, sealer, NAME)
    settings = editor_settings(view, sealer, NAME, kept)
    editor = Editor(view, list(view.services_of_app(NAME)), NAME, kept, settings=settings)
    source = editor.source()
    assert source.text == SHOP
    text = (
        SHOP.replace(":80", ":90").replace("web:1", "web:2").replace("shop_data", "blog_data")
    )
    await reviews.cluster.roll_out(editor.edit(replace(source, text=text)).intent, 0)
    assert container_of(reviews.spec()).image.startswith("web:2")
    assert mounts_in(reviews.spec("db"))[0].source == f"{NAME}_data"
    assert reviews.values()[0] == "KEY=x"
    assert urls_of(reviews.spec()) == (URL,)
    assert not endpoint_of(reviews.spec()).ports


@with_reviews
async def test_domain_that_only_production_s_commands_gave_is_inherited(reviews: Reviews):
    compose = "services: {a: {image: 'web:1'}, b: {image: 'web:1'}}"
    await reviews.app.deploy(compose)
    await add_domain(reviews.cluster, "shop.test/app:80", service="b")
    with pytest.raises(InvalidArgument, match="pass --review-domain"):
        await reviews.deploy(compose, domain="")
    await reviews.deploy(compose)
    assert (urls_of(reviews.spec("a")), urls_of(reviews.spec("b"))) == ((), (f"{URL}/app",))


@with_reviews
async def test_untracked_files_are_replaced_or_refused(reviews: Reviews):
    compose = "services: {web: {image: 'web:1', env_file: app.env}}"
    files = {"app.env": "KEY=live"}
    with pytest.raises(
        InvalidArgument, match=r"app.env is not in Git.*--review KEY=VALUE --app shop`"
    ):
        await reviews.deploy(compose, files=files)
    await reviews.share()
    for present in (files, {}):
        await reviews.deploy(compose, files=present)
        assert container_of(reviews.spec()).env == ("KEY=test",)
    await reviews.deploy(compose, files={"app.env": "A=b"}, tracked=["app.env"])
    assert container_of(reviews.spec()).env == ("A=b",)
    await reviews.deploy(
        PLAIN, files={"compose.override.yaml": "services: {web: {environment: [A=live]}}"}
    )
    assert not container_of(reviews.spec()).env
    secret = "services: {web: {image: 'web:1', secrets: [k]}}\nsecrets: {k: {file: k.txt}}"
    for present in ({"k.txt": "live"}, {}):
        with pytest.raises(InvalidArgument, match="shoal secret set --review k --app shop`"):
            await reviews.deploy(secret, files=present)
    bind = "services: {web: {image: 'web:1', volumes: ['./k.txt:/k:ro']}}"
    with pytest.raises(InvalidArgument, match=r"k\.txt is not in Git"):
        await reviews.deploy(bind, files={"k.txt": "live"})
    included = {".gitignore": "live.yaml", "live.yaml": "services: {db: {image: 'db:1'}}"}
    with pytest.raises(InvalidArgument, match=r"Git ignores live\.yaml"):
        await reviews.deploy(f"include: [live.yaml]\n{PLAIN}", files=included)


@pytest.mark.parametrize(
    "keys",
    [
        "volumes: ['/srv:/srv']",
        "privileged: true",
        "network_mode: host",
    ],
)
@pytest.mark.parametrize("dry_run", [True, False])
def test_admin_s_review_app_has_a_token_s_limits(keys, dry_run):
    async def test(reviews: Reviews):
        with pytest.raises(PermissionDenied, match="whoever deploys it"):
            await reviews.deploy(
                f"services: {{web: {{image: 'web:1', {keys}}}}}", dry_run=dry_run
            )

    with_reviews(test)()


@with_reviews
async def test_managers_refuse_what_another_client_sends(reviews: Reviews):
    await reviews.app.set(KEY="live")
    await reviews.app.set_secret(token=b"live")
    await reviews.app.deploy(SHOP)
    await reviews.deploy(PLAIN)
    mount = {"type": "volume", "source": "d", "target": "/d"}
    for keys, objects in (
        ({"volumes": [mount]}, {"volumes": {"d": {"name": "shop_data"}}}),
        (
            {"networks": {"n": None}},
            {"networks": {"n": {"name": "shop_default", "external": True}}},
        ),
        (
            {"secrets": [{"source": "s"}]},
            {"secrets": {"s": {"name": "shop_token", "external": True}}},
        ),
        ({"x-shoal-host": "free.test"}, {}),
        ({"ports": [{"target": 80, "published": "81"}]}, {}),
    ):
        document = {"services": {"web": {"image": "web:1", **keys}}, **objects}
        with pytest.raises(PermissionDenied, match="whoever deploys it"):
            await reviews.cluster.deploy(document, NAME)
    await reviews.end()
    with pytest.raises(Conflict, match="was removed"):
        await reviews.cluster.deploy({"services": {"web": {"image": "web:2"}}}, NAME)


@with_reviews
async def test_limited_user_chooses_only_a_first_and_free_review_domain(reviews: Reviews):
    await reviews.cluster.deploy(
        {"services": {"w": {"image": "w", "x-shoal-host": "b.test"}}}, "blog"
    )
    for apps, name, domain in (
        ("blog", "pr-1", ""),
        (NAME, "pr-2", ""),
        (NAME, "pr-1", "review.test"),
        (SHARED, "pr-1", "b.test"),
    ):
        with limited(apps), pytest.raises(PermissionDenied):
            await reviews.deploy(PLAIN, name, domain)
    await reviews.share()
    with limited(SHARED):
        await reviews.call("", "", None, ReviewRequest(name="pr-1", domain="review.test"))
    with limited(SHARED, NAME):
        await reviews.deploy(PLAIN)
        with pytest.raises(PermissionDenied, match="changing the review domain"):
            await reviews.deploy(PLAIN, domain="other.test")


@with_reviews
async def test_removal_waits_for_a_node_and_a_new_leader_leaves_nothing(reviews: Reviews):
    manager = reviews.cluster.manager
    await reviews.share()
    await reviews.deploy()
    token = AppUser(
        id=AppUser.id_for("t"), name="t", role=Role.DEPLOYER, apps=(NAME,), is_token=True
    )
    await manager.create(token)
    reviews.volumes.add((WORKER, f"{NAME}_data"))
    await manager.write(Update(replace(reviews.memory.node(WORKER), state=NodeState.DOWN)))
    await reviews.end()
    async with reviews.leading():
        await asyncio.sleep(300)
    assert not reviews.memory.services_of_app(NAME)
    assert reviews.memory.keyed(ReviewApp, NAME)
    await manager.write(Update(replace(reviews.memory.node(WORKER), state=NodeState.READY)))
    async with reviews.leading():
        await asyncio.sleep(300)
    assert not reviews.volumes
    assert not reviews.traces()
    await reviews.deploy()


@with_reviews
async def test_planned_removal_includes_volumes_and_needs_only_the_record(reviews: Reviews):
    await reviews.call("", "", None, ReviewRequest(name="pr-1", domain="review.test"))
    items = []
    nodes = VolumeNodes(lambda: asyncio.sleep(0, Inventory(items=tuple(items))), None)
    app = reviews.app
    remover = AppRemover(app.operations, app.clock, NAME, nodes, keeps_volumes=True)
    assert await remover.plan() == AppRemoval(is_review=True)
    items.append(
        InventoryItem(id="data", name="data", app=NAME, hostname="w1", state=NODE_DOWN)
    )
    assert await remover.plan() == AppRemoval(volumes=("data",), is_review=True)


def kept_volume(service: str, volume: str) -> OutdatedCopy:
    """Return the record of an anonymous volume that a removed service has left."""
    return OutdatedCopy(
        id=f"{OutdatedCopy.table}/{WORKER}/{volume}",
        volume=volume,
        node_id=WORKER,
        hostname="w1",
        service=service,
        moved_to="m1",
    )


@pytest.mark.parametrize("has_user", [True, False])
def test_removal_keeps_the_volumes_of_an_app_with_a_longer_name(has_user: bool):
    @with_reviews
    async def run(reviews: Reviews):
        await reviews.deploy(PLAIN)
        other, manager = f"{NAME}_x", reviews.cluster.manager
        user = AppUser(id=AppUser.id_for("u"), name="u", role=Role.DEPLOYER, apps=(other,))
        await manager.create(copy := kept_volume(f"{other}_db", "data"), *[user] * has_user)
        await reviews.end()
        answer = 200, b'{"Volumes": []}'
        with patch.object(Agent, "fetch", autospec=True, return_value=answer) as fetch:
            async with reviews.leading():
                await asyncio.sleep(300)
        assert not reviews.memory.keyed(ReviewApp, NAME)
        assert "DELETE" not in [call.args[1].method for call in fetch.call_args_list]
        assert reviews.memory.find(copy.id)

    run()


@with_reviews
async def test_later_leader_deletes_the_anonymous_volumes_of_earlier_services(reviews: Reviews):
    manager = reviews.cluster.manager
    await reviews.deploy("services: {web: {image: 'web:1'}, old: {image: 'old:1'}}")
    await manager.operations.services.remove(f"{NAME}_old")
    for service in ("web", "old"):
        await manager.create(kept_volume(f"{NAME}_{service}", service))
        reviews.volumes.add((WORKER, service))
    await manager.write(Update(replace(reviews.memory.node(WORKER), state=NodeState.DOWN)))
    await reviews.end()
    async with reviews.leading():
        await asyncio.sleep(300)
    await manager.write(Update(replace(reviews.memory.node(WORKER), state=NodeState.READY)))
    async with reviews.leading():
        await asyncio.sleep(300)
    assert not reviews.volumes
    assert not reviews.traces()


@with_reviews
async def test_removal_keeps_the_record_that_stops_a_source_from_deploying_it(reviews: Reviews):
    await reviews.deploy(PLAIN)
    branch = GitBranch(
        id=GitBranch.id_for(NAME),
        source="shop",
        app=NAME,
        branch="pr-1",
        commit=Commit(id="c"),
        state="deployed",
        attempt="a",
    )
    await reviews.cluster.manager.create(branch)
    await reviews.end()
    async with reviews.leading():
        await asyncio.sleep(300)
    assert not reviews.memory.keyed(ReviewApp, NAME)
    assert reviews.memory.keyed(GitBranch, NAME)


@with_reviews
async def test_review_app_expires_but_not_before_a_take_over(reviews: Reviews):
    manager = reviews.cluster.manager
    await reviews.deploy(PLAIN)
    review = reviews.memory.keyed(ReviewApp, NAME)
    soon = review.expires - LIFETIME + timedelta(minutes=5)
    await manager.write(Update(replace(review, expires=soon)))
    async with reviews.leading():
        await asyncio.sleep(60)
        await manager.create(
            PendingTakeOver(id=PendingTakeOver.id_for(PENDING), backup_taken_at=soon)
        )
        await asyncio.sleep(600)
        assert reviews.memory.services_of_app(NAME)
        assert paused_work(reviews.memory) == [f"the expiry of review app {NAME}"]
        await manager.write(Delete(reviews.memory.keyed(PendingTakeOver, PENDING)))
        await asyncio.sleep(300)
    assert not reviews.traces()
