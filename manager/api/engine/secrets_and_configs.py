"""`/secrets` and `/configs`: handlers over `manager.cluster_objects.secrets_and_configs`."""

from collections.abc import Collection, Iterable

from aiohttp import web
from msgspec.structs import replace

from manager.admission.bound_files import CONFIG, BoundFiles, Source
from manager.api.backend import Backend
from manager.api.engine.json_cache import JSONCache
from manager.api.engine.services import version_of
from manager.api.engine.wire.envelope import Json
from manager.api.engine.wire.secrets_and_configs import config_json, secret_json
from manager.cluster_objects.list_filters import (
    CONFIG_FILTERS,
    SECRET_FILTERS,
    list_configs,
    list_secrets,
)
from manager.cluster_objects.lookup import find_config, find_secret
from manager.state.view import View
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_is_limited
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes
from shoal.model.objects import Config, Secret
from shoal.model.spec.secrets_and_configs import PayloadSpec


class PayloadHandlers:
    """The handlers of secrets and configs."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        memory = backend.operations.memory
        self._secrets = JSONCache(memory, _secret_in_list)
        self._configs = JSONCache(memory, _shown_config)

    @handles(docker_routes.SECRET_LIST)
    async def list_secrets(self, call: Call) -> web.StreamResponse:
        filters = call.filters(SECRET_FILTERS)
        view = (await self._backend.read(call)).memory
        listed = ((secret, None) for secret in list_secrets(view, filters))
        return await call.json_list(self._secrets.encoded(listed))

    @handles(docker_routes.SECRET_INSPECT)
    async def inspect_secret(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        return call.json(secret_json(find_secret(view, call.parts["id"])))

    @handles(docker_routes.SECRET_CREATE)
    async def create_secret(self, call: Call) -> web.StreamResponse:
        spec = await call.body(PayloadSpec)
        new_id = await self._backend.operations.payloads.create_secret(spec)
        return call.json({"ID": new_id}, 201)

    @handles(docker_routes.SECRET_UPDATE)
    async def update_secret(self, call: Call) -> web.StreamResponse:
        spec = await call.body(PayloadSpec)
        payloads = self._backend.operations.payloads
        await payloads.update_secret(call.parts["id"], spec, version_of(call))
        return call.empty(200)

    @handles(docker_routes.SECRET_REMOVE)
    async def remove_secret(self, call: Call) -> web.StreamResponse:
        await self._backend.operations.payloads.remove_secret(call.parts["id"])
        return call.empty(204)

    @handles(docker_routes.CONFIG_LIST)
    async def list_configs(self, call: Call) -> web.StreamResponse:
        filters = call.filters(CONFIG_FILTERS)
        view = (await self._backend.read(call)).memory
        configs = list(list_configs(view, filters))
        withheld = self._withheld(view, configs)
        listed = ((config, config.id in withheld) for config in configs)
        return await call.json_list(self._configs.encoded(listed))

    @handles(docker_routes.CONFIG_INSPECT)
    async def inspect_config(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        config = find_config(view, call.parts["id"])
        return call.json(_shown_config(config, config.id in self._withheld(view, [config])))

    def _withheld(self, view: View, configs: Iterable[Config]) -> Collection[str]:
        """Return the IDs of the configs whose data the caller may not read."""
        if not caller_is_limited():
            return ()
        files = BoundFiles(view, self._backend.checks.known_privileges)
        return {source.name for source in files.withheld(Source(CONFIG, c.id) for c in configs)}

    @handles(docker_routes.CONFIG_CREATE)
    async def create_config(self, call: Call) -> web.StreamResponse:
        spec = await call.body(PayloadSpec)
        new_id = await self._backend.operations.payloads.create_config(spec)
        return call.json({"ID": new_id}, 201)

    @handles(docker_routes.CONFIG_UPDATE)
    async def update_config(self, call: Call) -> web.StreamResponse:
        spec = await call.body(PayloadSpec)
        payloads = self._backend.operations.payloads
        await payloads.update_config(call.parts["id"], spec, version_of(call))
        return call.empty(200)

    @handles(docker_routes.CONFIG_REMOVE)
    async def remove_config(self, call: Call) -> web.StreamResponse:
        await self._backend.operations.payloads.remove_config(call.parts["id"])
        return call.empty(204)


def _secret_in_list(secret: Secret, _: None) -> Json:
    return secret_json(secret)


def _shown_config(config: Config, is_withheld: bool) -> Json:
    return config_json(replace(config, data=b"") if is_withheld else config)
