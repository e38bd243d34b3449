"""Deploys, versions and rollbacks of apps; see `docs/design/apps.md`."""
