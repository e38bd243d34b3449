"""BuildKit's protocol for `agent.build.builder`: what buildx and `docker compose build` speak.

A client opens two connections. On `/grpc` it asks for a build (`control`, `gateway`); on
`/session` it serves: its files, secrets and credentials are asked of it (`client_session`).
"""
