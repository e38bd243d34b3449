"""The stored spec versions of a service, which users can roll back to. Pure."""

from manager.state.view import View
from shoal.model.api.apps.services import SpecVersion
from shoal.model.apps.spec_differences import differing_fields
from shoal.model.defaults import image_of
from shoal.model.errors import NotFound
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec


def spec_versions(view: View, service: Service) -> list[SpecVersion]:
    """Return the versions as the API shows them, the oldest first."""
    specs = _kept_specs(view, service)
    return [
        SpecVersion(
            version=number,
            current=number == service.spec_version,
            image=image_of(spec),
            changes=differing_fields(specs.get(number - 1, spec), spec),
        )
        for number, spec in specs.items()
    ]


def kept_spec(view: View, service: Service, version: str) -> ServiceSpec:
    """Return a version's spec, or raise NotFound listing the available ones."""
    specs = {str(number): spec for number, spec in _kept_specs(view, service).items()}
    if version not in specs:
        raise NotFound(
            f"service {service.spec.name} has no version {version};"
            f" its versions are: {', '.join(specs)}"
        )
    return specs[version]


def _kept_specs(view: View, service: Service) -> dict[int, ServiceSpec]:
    specs = {version.number: version.spec for version in view.versions_of_service(service.id)}
    # COMPAT(stored 0.1): A leader of 0.1 may have reaped the previous spec.
    if service.previous_spec is not None:
        specs.setdefault(service.previous_spec_version, service.previous_spec)
    return dict(sorted(specs.items()))
