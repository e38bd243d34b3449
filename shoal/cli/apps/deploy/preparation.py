"""Checks that the manager supports a loaded project, and gives the project its domains."""

from shoal.cli.apps.canaries import require_canaries
from shoal.cli.apps.deploy.bind_file_notices import code_notices
from shoal.cli.apps.deploy.domain_flag import (
    parse_domain_flags,
    remembered_domains,
    with_domains,
)
from shoal.cli.apps.deploy.options import DeployOptions
from shoal.cli.apps.deploy.replication_check import check_manager_replicates
from shoal.cli.apps.deploy.request import (
    services_to_deploy,
)
from shoal.cli.apps.progress.display import say
from shoal.cli.client.api import Client
from shoal.cli.client.version_check import require_release
from shoal.cli.compose.project import Project


async def prepared(project: Project, client: Client, options: DeployOptions) -> Project:
    """Return the project with the domains of `--domain` and of earlier deploys."""
    await check_manager_replicates(client, project)
    if options.upgrade_data:
        await require_release(client, "0.5", "--upgrade-data")
    if options.backup_wait:
        await require_release(client, "0.7", "--backup-wait")
    if feature := _release_feature(project, options):
        await require_canaries(client, project.name, feature)
    domains = parse_domain_flags(project, options.domain, options.services)
    for service, domain in (await remembered_domains(client, project)).items():
        if service not in domains:
            say(
                f"{service} keeps --domain {domain} from an earlier deploy."
                " Use --domain none to remove it."
            )
            domains[service] = domain
    project = with_domains(project, domains)
    if not options.watch:
        for notice in code_notices(project, services_to_deploy(project, options)):
            say(notice)
    return project


def _release_feature(project: Project, options: DeployOptions) -> str:
    """Return the flag or key for a canary or for autoscaling that the deploy uses, or ""."""
    # COMPAT(peer 0.2): A manager before 0.3 would ignore these flags, and call these keys
    # unknown.
    if options.canary.holds:
        return "--preview" if options.canary.preview else "--canary"
    used = (key for service in project.services.values() for key in service)
    return next((key for key in used if key in ("x-shoal-release", "x-shoal-scale")), "")
