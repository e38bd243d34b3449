"""`AppState`: the release, the settings and the scale of an app as one value."""
