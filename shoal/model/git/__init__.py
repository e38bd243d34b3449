"""Deploys from git, and review apps: records, jobs and rules. Pure."""
