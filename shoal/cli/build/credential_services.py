"""Serves build secrets and the user's registry credentials to the builder."""

import asyncio
from collections.abc import Mapping
from typing import Any, override

import grpc

from proto.buildkit import filesync_pb2, filesync_pb2_grpc, secrets_pb2, secrets_pb2_grpc
from shoal.cli.client.docker_config import DockerConfig
from shoal.model.errors import ClusterError


class SecretService(secrets_pb2_grpc.SecretsServicer):
    """Serves `build.secrets`."""

    def __init__(self, secrets: Mapping[str, bytes]) -> None:
        self._secrets = secrets

    @override
    async def GetSecret(self, request: Any, context: Any) -> Any:
        if request.ID not in self._secrets:
            await context.abort(
                grpc.StatusCode.NOT_FOUND, f"secret {request.ID}: not found in build.secrets"
            )
        return secrets_pb2.GetSecretResponse(data=self._secrets[request.ID])


class LoginService(filesync_pb2_grpc.AuthServicer):
    """Serves the credentials stored by `docker login`."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment

    @override
    async def Credentials(self, request: Any, context: Any) -> Any:
        try:
            config = await asyncio.to_thread(DockerConfig.load, self._environment)
            login = await config.credentials(request.Host)
        except ClusterError as error:
            return await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        if login is None:
            return filesync_pb2.CredentialsResponse()
        if login.identity_token:
            return filesync_pb2.CredentialsResponse(Secret=login.identity_token)
        return filesync_pb2.CredentialsResponse(Username=login.username, Secret=login.password)

    @override
    async def FetchToken(self, request: Any, context: Any) -> Any:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "ask for credentials instead")
