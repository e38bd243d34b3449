"""Checks that the secrets and configs of a service exist. Pure.

After this check, the store prevents the removal of objects that the service uses.
"""

from manager.state.view import View
from shoal.model.ids import ConfigID, SecretID
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import invalid


def check_references(view: View, spec: ServiceSpec) -> None:
    """Refuse a spec with a secret or config that does not exist with this id and name."""
    container = spec.task_template.container_spec
    if container is None:
        return
    secrets, configs = [], []
    for secret in container.secrets:
        found = view.secret(SecretID(secret.secret_id))
        if found is None or found.name != secret.secret_name:
            secrets.append(secret.secret_name)
    for config in container.configs:
        known = view.config(ConfigID(config.config_id))
        if known is None or known.name != config.config_name:
            configs.append(config.config_name)
    for kind, field, names in (("secret", "Secrets", secrets), ("config", "Configs", configs)):
        if names:
            plural = kind if len(names) == 1 else f"{kind}s"
            raise invalid(
                f"TaskTemplate.ContainerSpec.{field}", f"{plural} not found: {', '.join(names)}"
            )
