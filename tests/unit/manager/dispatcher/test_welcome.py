"""The first message of a session."""

from manager.dispatcher.messages import welcome
from manager.dispatcher.sessions import AgentSession, StoredKey
from shoal.model.ids import NodeID


def test_welcome_has_the_flag_that_an_agent_of_0_7_reads() -> None:
    session = AgentSession(NodeID("n1"), "s1", 1, 0.0, StoredKey(b"", b"", 0, 0.0))
    assert welcome(session).welcome.answers_shutdowns
