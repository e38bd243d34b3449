"""Validate the fixed addresses and interface settings of a service. Pure."""

from shoal.model.defaults import Mode, job_size, mode_of, replicas_of
from shoal.model.services import endpoint_options
from shoal.model.spec.network import PREDEFINED_IDS
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import invalid


def check_endpoint_options(spec: ServiceSpec) -> None:
    """Refuse invalid values, and a fixed address that several tasks would need at once."""
    interfaces = set()
    known = {*endpoint_options.OPTIONS, endpoint_options.DEFAULT_ROUTE}
    for position, attachment in enumerate(spec.task_template.networks):
        path = f"TaskTemplate.Networks[{position}].DriverOpts"
        for name in sorted(attachment.driver_opts.keys() & known):
            try:
                value = endpoint_options.parse_option(name, attachment.driver_opts[name])
            except ValueError as error:
                raise invalid(path, f"{name}: {error}") from error
            if attachment.target in (*PREDEFINED_IDS, *PREDEFINED_IDS.values()):
                raise invalid(path, f"{name} needs a user-defined network")
            if name == endpoint_options.INTERFACE_NAME:
                if value in interfaces:
                    raise invalid(path, f"two interfaces are named {value}: rename one")
                interfaces.add(value)
    if endpoint_options.has_fixed_address(spec) and not _runs_one_task(spec):
        raise invalid(
            "Mode",
            "a fixed IP or MAC address belongs to one task: run one replica, or remove the"
            " address and reach the service by its name",
        )


def _runs_one_task(spec: ServiceSpec) -> bool:
    match mode_of(spec):
        case Mode.REPLICATED:
            return replicas_of(spec) <= 1
        case Mode.REPLICATED_JOB:
            size = job_size(spec)
            return min(size.concurrent, size.completions) <= 1
        case _:
            return False
