"""App commands: `deploy`, `history`, `rollback`, `ps`, `logs` and `exec`.

They load the project, build images and show progress. Conversion and planning run on the
managers (`shoal.model.api.apps.deploys`).
"""
