"""Builds that name an image, for a token that may only give the app's own names."""

from shoal.cli.build.own_names import with_own_image_names
from shoal.cli.build.planning import plan_builds
from tests.project_files import project_of

COMPOSE = """
services:
  base: {build: base, image: acme/base:1, profiles: [tools]}
  web: {build: {context: web, tags: [acme/web:2]}, image: acme/web}
  worker: {image: docker.io/acme/web:latest}
  cron: {image: "acme/web:2"}
  db: {image: postgres}
"""


def test_builds_and_their_users_get_the_apps_names(tmp_path):
    files = {"web/Dockerfile": "FROM acme/base:1", "base/Dockerfile": "FROM scratch"}
    project = project_of(tmp_path, {"compose.yaml": COMPOSE, **files}, name="shop")
    project = with_own_image_names(project)
    images = {name: service.get("image") for name, service in project.services.items()}
    assert images == {"web": None, "worker": "shop-web", "cron": "shop-web", "db": "postgres"}
    builds = plan_builds(project, ["web"])
    assert [build.tags for build in builds.values()] == [("shop-base",), ("shop-web",)]
    assert builds["web"].additional_contexts == {"acme/base:1": "service:base"}
