"""The protocol that a policy gives to ports of Services that declare none."""

import contextlib

from mesh.documents.document import Document, DocumentRefused
from mesh.documents.draft import Draft
from mesh.documents.names import Port


def require_at_undeclared(document: Document, draft: Draft, service: str, port: Port, protocol: str) -> None:
    """Give a port a protocol, unless something else has given it one."""
    # A conflict about the protocol must not refuse the policy, which would open its port: the copy takes it.
    copy = Document({}, document.reference, document.position, document.names)
    with contextlib.suppress(DocumentRefused):
        if port.name:
            draft.require_protocol(copy, [service], protocol, port.name)
        elif not (draft.documented_protocol(service) or draft.has_manual_tcp(service)):
            draft.require_default_protocol(copy, service, protocol, port.named)
