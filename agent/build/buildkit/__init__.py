"""The BuildKit protocol for `agent.build.builder`, used by buildx and Compose.

A client opens two connections. On `/grpc` it requests a build (`control`, `gateway`); on
`/session` it acts as the server for its files, secrets and credentials (`client_session`).
"""
