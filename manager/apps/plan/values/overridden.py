"""Finds the images that a stored variable chooses, although the shell names another."""

from collections.abc import Iterator

from manager.apps.files.uses import UseFinder
from manager.apps.intents.kinds import Deploy
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk


def overridden_image_risks(finder: UseFinder, deploy: Deploy) -> Iterator[RiskyChange]:
    """Yield the risks also for unchanged services: the caller expects them to change."""
    app = deploy.app.name
    for service, source in deploy.sources.items() if deploy.overridden else ():
        spec = deploy.app.services[service].spec
        for name in sorted(finder.of(source, spec).image.variables & deploy.overridden):
            text = (
                f"its image uses the stored value of {name}, and the shell has another. To"
                f" deploy the shell's, first run `shoal env unset {name} --no-deploy --app"
                f" {app}`. To keep the stored one, unset {name} in the shell"
            )
            yield service_risk(RiskKind.IMAGE_OVERRIDDEN, spec, text)
