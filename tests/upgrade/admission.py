"""Run with a version's Python: prints why its manager refuses the `AdmitRequest` on stdin.

The manager has a store of format 1 with etcd 3.5.
"""

import asyncio
import sys
from unittest.mock import AsyncMock, Mock

from manager.nodes.membership.members_service import MembersService
from proto.members_pb2 import AdmitRequest
from shoal.model.releases import Format

if __name__ == "__main__":
    kv = Mock(status=AsyncMock(return_value=Mock(version="3.5.0")))
    service = Mock(_memory=Mock(format=Format()), _kv=kv)
    request = AdmitRequest.FromString(sys.stdin.buffer.read())
    sys.stdout.write(asyncio.run(MembersService._refusal(service, request)))
