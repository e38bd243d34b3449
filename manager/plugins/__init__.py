"""Has every host run the plugins that the label `shoal.plugins` names."""
