"""Turns the ingress on and off: stores its settings and manages the Traefik service."""

from collections.abc import Mapping

from cryptography import x509
from msgspec.structs import replace

from manager.cluster_objects.ingress.recording import with_one_recording
from manager.cluster_objects.services import Services, ServiceUpdate
from manager.cluster_objects.store_writer import StoreWriter
from manager.ingress.front_proxies import changed_proxies, front_proxies
from manager.ingress.port_conflicts import how_to_free, web_ports
from manager.ingress.status import ingress_status
from manager.ingress.traefik_service import proxy_service, proxy_spec
from manager.state.keyed_changes import edit, put
from manager.state.view import View
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.changes import Group
from shoal.model.defaults import image_registry
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.registry_auth import (
    RegistryAuth,
    auth_for,
    bind_auth,
    encode_auth,
    unbind_auth,
)
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.front_proxies import FrontProxies
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.ingress.traefik_source import PROXY_SERVICE, may_pull, traefik_image
from shoal.model.validate.ingress import check_ingress


class IngressSwitch:
    """Turns the ingress on and off; both operations are idempotent."""

    def __init__(self, writer: StoreWriter, view: View, services: Services) -> None:
        self._writer = writer
        self._view = view
        self._services = services

    async def turn_on(
        self,
        spec: IngressSpec,
        login: str = "",
        *,
        trusted_proxies: tuple[str, ...] | None = None,
        proxy_protocol: tuple[str, ...] | None = None,
    ) -> None:
        """Store the settings and deploy Traefik, restarting it only if changed or failed.

        A list of proxies that is None stays as it is. `login` is a result of `traefik_login`;
        without one, Traefik's service keeps its login.
        """
        check_ingress(spec)
        _check_ca(spec.acme_ca)

        def decide() -> tuple[Group, tuple[IngressSpec, FrontProxies]]:
            proxies = changed_proxies(self._view, trusted_proxies, proxy_protocol)
            _check_cluster(self._view)
            settled = with_one_recording(self._view, spec)
            changes = edit(self._view, IngressSettings, SETTINGS, None, spec=settled)
            if proxies != front_proxies(self._view):
                changes += (put(self._view, proxies),)
            return Group(changes, "ingress settings changed"), (settled, proxies)

        stored, proxies = await self._writer.write(decide)
        service = proxy_service(self._view)
        wanted = proxy_spec(stored, service, proxies)
        auth = unbind_auth(login, image_registry(wanted)) if login else ""
        if service is None:
            await self._services.create(wanted, auth)
            return
        has_failed = any(host.state == "failed" for host in ingress_status(self._view).hosts)
        forced = service.spec.task_template.force_update + has_failed
        wanted = replace(
            wanted, task_template=replace(wanted.task_template, force_update=forced)
        )
        await self._services.update(
            service.id, ServiceUpdate(spec=wanted, version=service.version, registry_auth=auth)
        )

    def needed_login(self, logins: Mapping[str, RegistryAuth]) -> str:
        """Return the login for Traefik with which an admin's new domain would start it."""
        if not logins or caller_is_limited():
            return ""
        status = ingress_status(self._view)
        return traefik_login(status.spec, logins) if status.needs_login else ""

    async def retry(self, login: str) -> None:
        """Start Traefik again with this login, if it has failed and runs on no node."""
        status = ingress_status(self._view)
        if login and status.on and status.needs_login:
            await self.turn_on(status.spec, login)

    async def turn_off(self) -> None:
        """Remove Traefik; settings and certificates are kept."""
        if (service := proxy_service(self._view)) is not None:
            await self._services.remove(service.id)


def traefik_login(spec: IngressSpec, logins: Mapping[str, RegistryAuth]) -> str:
    """Return the login for the registry of Traefik's image, bound to that registry, or ""."""
    if not logins or not may_pull(spec.traefik):
        return ""
    registry = parse_reference(traefik_image(spec.traefik)).domain
    auth = auth_for(registry, logins)
    return bind_auth(encode_auth(auth), registry) if auth and auth.has_credentials else ""


def _check_ca(pem: str) -> None:
    try:
        if pem:
            x509.load_pem_x509_certificates(pem.encode())
    except ValueError as error:
        raise InvalidArgument("--acme-ca: expected a file with PEM certificates") from error


def _check_cluster(view: View) -> None:
    own = proxy_service(view)
    holders = [
        how_to_free(service.spec)
        for service in view.services()
        if service is not own and web_ports(service.spec)
    ]
    if holders:
        raise FailedPrecondition(
            f"the ingress needs ports 80 and 443, but {'; and '.join(holders)}"
        )
    if own is None and view.service_named(PROXY_SERVICE) is not None:
        raise FailedPrecondition(
            f"the ingress needs the name of service {PROXY_SERVICE}: remove it"
        )
