"""Sessions: rows, requests and replies."""

from typing import Annotated

from model.codec.wire import HIDDEN, OMIT, WIRE_OMIT, Duration, OwnNamespace, Wire
from model.structs.base import Meta, Query


class ServiceCheck(Wire, frozen=True):
    """A service check that a session depends on."""

    id: str = ""
    namespace: str = ""


class Session(Wire, frozen=True):
    """A session: a liveness contract that locks and services can depend on."""

    behavior: str = ""
    checks: Annotated[list[str] | None, OMIT] = None
    id: str = ""
    lock_delay: Duration = 0
    name: str = ""
    node: str = ""
    node_checks: list[str] | None = None
    service_checks: list[ServiceCheck] | None = None
    ttl: str = ""
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class SessionRequest(Wire, frozen=True):
    """Arguments of `Session.Apply`."""

    datacenter: str = ""
    op: str = ""
    session: Session = Session()
    token: Annotated[str, HIDDEN] = ""


class SessionSpecificRequest(Query, frozen=True):
    """Arguments of `Session.Get`, `Session.List`, `Session.Renew`."""

    datacenter: str = ""
    session: str = ""
    session_id: str = ""
    attached_node: Annotated[str, WIRE_OMIT] = ""
    """The agent without gossip through which a renewal comes."""


class IndexedSessions(Meta, frozen=True):
    """Reply of `Session.Get`, `Session.List`, `Session.NodeSessions`, `Session.Renew`."""

    sessions: list[Session] | None = None
