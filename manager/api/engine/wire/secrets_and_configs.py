"""Converts secrets and configs into the JSON of `GET /secrets` and `/configs`. Pure."""

from manager.api.engine.wire.envelope import Json, envelope
from shoal.model.objects import Config, Secret


def secret_json(secret: Secret) -> Json:
    """Return the secret without its data."""
    return {**envelope(secret), "Spec": _spec(secret)}


def config_json(config: Config) -> Json:
    """Return the config with its data, which is base64 in JSON."""
    return {**envelope(config), "Spec": {**_spec(config), "Data": config.data}}


def _spec(payload: Secret | Config) -> Json:
    spec: Json = {"Name": payload.name, "Labels": payload.labels}
    if payload.templating:
        spec["Templating"] = {"Name": payload.templating}
    return spec
