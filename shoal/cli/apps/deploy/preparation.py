"""Gives a loaded project its domains."""

from shoal.cli.apps.deploy.bind_file_notices import code_notices
from shoal.cli.apps.deploy.domain_flag import (
    parse_domain_flags,
    remembered_domains,
    with_domains,
)
from shoal.cli.apps.deploy.options import DeployOptions
from shoal.cli.apps.deploy.request import (
    services_to_deploy,
)
from shoal.cli.apps.progress.display import say
from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project


async def prepared(project: Project, client: Client, options: DeployOptions) -> Project:
    """Return the project with the domains of `--domain` and of earlier deploys."""
    if len(project.found_files) > 1:
        say(f"Using {' and '.join(project.found_files)}.")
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
