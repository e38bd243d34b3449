"""The label by which hosts recognize images that `shoal deploy` built. Pure."""

BUILT_BY_LABEL = "io.shoal.built-by"
BUILT_BY_DEPLOY = "deploy"
