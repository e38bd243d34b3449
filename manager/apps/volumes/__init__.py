"""The volumes of an app, and the binds of its project's folder."""
