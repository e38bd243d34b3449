"""The verbs for apps: `deploy`, `history`, `rollback`, `ps`, `logs` and `exec`.

They read the project, build, and show what happens. Managers convert and decide
(`shoal.model.api.apps`).
"""
