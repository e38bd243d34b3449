"""Handles requests that need a registry: login, search, pull, push and distribution."""

import re
from functools import partial

import msgspec
from aiohttp import web

from agent.api.progress import ProgressStream, progress_of
from agent.engine.events import EventBus
from agent.images import search
from agent.images.image import Progress
from agent.images.platforms import Platform
from agent.images.progress import run_with_progress
from agent.images.pull.puller import check_platform
from agent.images.push import Pusher
from agent.images.registry.login import login
from agent.images.sharing import describe_in_cluster
from agent.images.store import ImageStore
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Handler, handles
from shoal.model.api.routes import docker_routes
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.image_reference import parse_reference, with_tag
from shoal.model.formats.json_names import fold_keys
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth, registry_of

_HOST = re.compile(r"[A-Za-z0-9.-]+(?::\d{1,5})?|\[[0-9a-fA-F:]+\](?::\d{1,5})?", re.ASCII)


class Login(RegistryAuth, frozen=True, kw_only=True):
    """The body of `POST /auth`."""

    serveraddress: str = ""


class RegistryHandlers:
    """Handlers for registries; `import_image` handles `/images/create` if it is an import."""

    def __init__(self, store: ImageStore, events: EventBus, import_image: Handler) -> None:
        self._store = store
        self._events = events
        self._import_image = import_image
        self._pusher = Pusher(store)

    @handles(docker_routes.REGISTRY_LOGIN)
    async def login(self, call: Call) -> web.StreamResponse:
        """Validate the credentials with the registry; they are not stored here."""
        credentials = await call.body(Login)
        if not credentials.identity_token and not (
            credentials.username and credentials.password
        ):
            raise InvalidArgument("a login needs username and password", field="username")
        token = await login(
            _domain(credentials.serveraddress), credentials, self._store.registries
        )
        unchecked = {"Unchecked": True} if token is None else {}
        return call.json(
            {"Status": "Login Succeeded", "IdentityToken": token or "", **unchecked}
        )

    @handles(docker_routes.IMAGE_SEARCH)
    async def search(self, call: Call) -> web.StreamResponse:
        filters = call.filters({"is-automated", "is-official", "stars"})
        term = call.text("term")
        if not term.strip():
            raise InvalidArgument("term: a search term is required", field="term")
        official = filters.boolean("is-official")
        stars = max(filters.integers("stars"), default=0)
        if filters.boolean("is-automated"):
            return call.json([])  # Docker Hub no longer marks automated builds
        auth = parse_auth(call.request.headers.get("X-Registry-Auth", ""))
        settings = self._store.registries
        found = await search.search(term, call.number("limit", 0), auth, settings)
        return call.json(
            [
                msgspec.structs.replace(result, is_automated=False)
                for result in found
                if result.star_count >= stars and official in (None, result.is_official)
            ]
        )

    @handles(docker_routes.IMAGE_PULL)
    async def create(self, call: Call) -> web.StreamResponse:
        return await (self._pull if call.text("fromImage") else self._import_image)(call)

    async def _pull(self, call: Call) -> web.StreamResponse:
        """Pull one image, or all tags of the repository if none is given."""
        name = with_tag(call.text("fromImage").removesuffix(":"), call.text("tag"))
        reference = parse_reference(name)
        auth = parse_auth(call.request.headers.get("X-Registry-Auth", ""))
        platform = call.text("platform") or None
        self._store.platform(platform)
        names = [name]
        if reference == msgspec.structs.replace(reference, tag=None, digest=None):
            names = await self._store.puller.tags(name, auth)
        progress = ProgressStream(call)
        try:
            pulls = [partial(self._store.pull, tagged, auth, platform) for tagged in names]
            images = [await run_with_progress(pull, progress.report) for pull in pulls]
        except ClusterError as error:
            if progress.stream is None:
                raise
            await progress.stream.failure(str(error))
            return progress.stream.response
        shown = (reference.familiar, reference.familiar_name)
        self._events.publish_image("pull", *shown, images[-1].config.labels)
        return (await progress.start_stream()).response

    @handles(docker_routes.DISTRIBUTION_INSPECT)
    async def distribution(self, call: Call) -> web.StreamResponse:
        """Describe an image, with the digest that `docker service create` will pin.

        An image built on a manager takes precedence over a registry's image of that name,
        unless `registry` is set.
        """
        auth = parse_auth(call.request.headers.get("X-Registry-Auth", ""))
        name = call.parts["name"]
        remote = None if call.flag("registry") else await describe_in_cluster(self._store, name)
        if remote is None:
            remote = await self._store.puller.describe(name, auth)
        descriptor = {
            "mediaType": remote.media_type,
            "digest": remote.digest,
            "size": remote.size,
        }
        platforms = [
            {"architecture": p.architecture, "os": p.os}
            | ({"variant": p.variant} if p.variant else {})
            for p in remote.platforms
        ]
        return call.json({"Descriptor": descriptor, "Platforms": platforms})

    @handles(docker_routes.IMAGE_PUSH)
    async def push(self, call: Call) -> web.StreamResponse:
        reference = parse_reference(with_tag(call.parts["name"], call.text("tag")))
        auth = parse_auth(call.request.headers.get("X-Registry-Auth", ""))
        if platform := call.text("platform"):
            image = self._store.find(reference.full)
            check_platform(image, reference.familiar, read_platform(platform))
        stream = await call.stream("application/json")
        await stream.json({"status": f"The push refers to repository [{reference.name}]"})

        async def report(step: Progress) -> None:
            await stream.json(progress_of(step))

        try:
            for tagged in self._pusher.tags(reference):
                pushed = await run_with_progress(
                    partial(self._pusher.push, tagged, auth), report
                )
                line = f"{pushed.tag}: digest: {pushed.digest} size: {pushed.size}"
                await stream.json({"status": line})
                aux = {"Tag": pushed.tag, "Digest": pushed.digest, "Size": pushed.size}
                await stream.json({"progressDetail": {}, "aux": aux})
        except ClusterError as error:
            await stream.failure(str(error))
            return stream.response
        self._events.publish_image("push", reference.familiar, reference.familiar_name)
        return stream.response


def parse_auth(header: str) -> RegistryAuth | None:
    """Return the credentials in `X-Registry-Auth`.

    None if they are invalid: some clients send anything, and Docker accepts that.
    """
    try:
        return decode_auth(header)
    except InvalidArgument:
        return None


def read_platform(text: str) -> Platform:
    """Parse a platform as newer clients send it, a JSON object."""
    try:
        found = msgspec.convert(fold_keys(msgspec.json.decode(text), Platform), Platform)
    except msgspec.MsgspecError as error:
        raise InvalidArgument(f"failed to parse platform: {error}", field="platform") from error
    if not found.os or not found.architecture:
        raise InvalidArgument("both OS and Architecture must be provided", field="platform")
    return found


def _domain(address: str) -> str:
    """Return the registry for `docker login`: a host, or the host of a URL."""
    host = registry_of(address)
    if not _HOST.fullmatch(host):
        raise InvalidArgument(
            f"unable to parse server address: {address!r} must be a host with or without port",
            field="serveraddress",
        )
    return host
