"""The routes of git sources and review apps. `route.Route` explains the arguments."""

from shoal.model.api.routes.route import ADMIN, DEPLOYER, VIEWER, Route, Scope

# Git sources and review apps
SOURCE_LIST = Route("GET", "/shoal/v1/git", VIEWER, scope=Scope.HANDLER, feature="git")
"""List git sources."""
SOURCE_STATUS = Route("GET", "/shoal/v1/apps/{app}/git", VIEWER, feature="git")
"""Show the source."""
SOURCE_SET = Route("PUT", "/shoal/v1/apps/{app}/git", ADMIN, feature="git")
"""Set the source."""
SOURCE_REMOVE = Route("DELETE", "/shoal/v1/apps/{app}/git", ADMIN, feature="git")
"""Remove the source."""
SOURCE_SYNC = Route("POST", "/shoal/v1/apps/{app}/git/sync", ADMIN, feature="git")
"""Poll and deploy now."""
SOURCE_LOG = Route("GET", "/shoal/v1/apps/{app}/git/log", DEPLOYER, stream=True, feature="git")
"""Read the deploy log."""

GRANT_LIST = Route("GET", "/shoal/v1/apps/{app}/git/grants", VIEWER, feature="git")
"""List grants."""
GRANT_CHANGE = Route("POST", "/shoal/v1/apps/{app}/git/grants", ADMIN, feature="git")
"""Add or revoke grants."""

REVIEW_LIST = Route(
    "GET", "/shoal/v1/apps/{app}/reviews", VIEWER, scope=Scope.HANDLER, feature="reviews"
)
"""List review apps."""
REVIEW_CLAIM = Route(
    "POST", "/shoal/v1/apps/{app}/reviews", DEPLOYER, scope=Scope.HANDLER, feature="reviews"
)
"""Claim a review app."""

# Internal
SOURCE_WAKE = Route("POST", "/shoal/v1/apps/{app}/git/wake", ADMIN, audit=None, feature="git")
BASE_IMAGE_LOGIN = Route("GET", "/internal/base-image-login", ADMIN, feature="git")
# From the leader to each node, with `ReviewFiles`
REVIEW_FILES_REMOVE = Route(
    "POST", "/shoal/review-files/{app}/remove", ADMIN, audit=None, feature="review files"
)
BUILD_PATHS = frozenset({"/build", "/grpc", "/session", "/shoal/v1/files"})
"""The routes that make images. With `REVIEW_HEADER`, they have that review app's rights."""

GIT_JOB = Route("POST", "/shoal/git-jobs", ADMIN, stream=True, audit=None, feature="git jobs")
