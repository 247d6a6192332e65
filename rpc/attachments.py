"""The stream of an agent without gossip: after a call of `METHOD`, frames of `rpc.frames` in both directions.

The agent begins with its `Hello`. Then it sends an empty message as a heartbeat, which the server echoes.
"""

import msgspec

from model.membership import AttachmentClaim, MemberRow
from rpc.frames import encode_frame

METHOD = "Membership.Attach"
MAX_AGENT_MESSAGE = 8 << 10
MAX_SERVER_MESSAGE = 256 << 10
MAX_REPLAYED_EVENTS = 256


class Hello(msgspec.Struct):
    """Asks for admission. The server repeats the user events of the last `missed` seconds."""

    claim: AttachmentClaim
    datacenter: str
    token: str = ""
    missed: float = 0.0
    generation: int = 0
    """The number of the agent's `Generation`; 0 if it has none."""


class AgentMessage(msgspec.Struct, omit_defaults=True, gc=False):
    """What an agent sends. `response` has the number of a query, and the payload."""

    hello: Hello | None = None
    response: tuple[int, bytes] | None = None


class ServerMessage(msgspec.Struct, omit_defaults=True, gc=False):
    """What a server sends; each part is optional."""

    problem: str | None = None
    """Why the agent is not attached, and should try another server soon; "" once the leader has admitted it."""
    has_joined: bool = False
    """With an admission: the leader has not known the agent as alive, so the catalog may lack its services."""
    servers: list[MemberRow] | None = None
    sender: str = ""
    nodes: int = 0
    """With `servers`: the sender's name, and the size of the catalog, by which agents pace themselves."""
    event: tuple[str, bytes, int] | None = None
    """The name, payload and Lamport time of a user event."""
    query: tuple[int, str, bytes] | None = None
    """The number, name and payload of a query."""


HEARTBEAT = encode_frame(AgentMessage())
