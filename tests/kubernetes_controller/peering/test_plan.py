"""Which step a PeeringAcceptor or PeeringDialer needs."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

from kubernetes_controller.client.objects import Metadata, Resource
from kubernetes_controller.documents.definitions import ACCEPTOR, DIALER
from kubernetes_controller.documents.watches import MIGRATE
from kubernetes_controller.peering import plan
from kubernetes_controller.peering.plan import Peering, PeeringError, Step, TokenSecret

SECRET = {"name": "token", "key": "data", "backend": "kubernetes"}
OURS = {plan.OWNER: "here/shop"}
ACCEPTED, DIALLED = Peering("id", "ACTIVE", meta=OURS), Peering("other", "ACTIVE", "id", OURS)


def document(kind: str, status: dict[str, Any] | None = None, secret: Any = SECRET, **about: Any) -> Resource:
    metadata = Metadata(**{"name": "west", "namespace": "shop", **about})
    return Resource(metadata, kind, spec={"peer": {"secret": secret}}, status=status or {})


def secret(peer_id: str = "id", once: str = "1", **about: Any) -> TokenSecret:
    token = base64.b64encode(json.dumps({"PeerID": peer_id, "EstablishmentSecret": once}).encode())
    return TokenSecret(Metadata(**{"labels": {plan.TOKEN_LABEL: "true"}, **about}), {"data": token + b"\n"})


def step(resource: Resource, stored: TokenSecret | None, peering: Peering | None, gateways: bool = False) -> Step:
    return plan.next_step(plan.parse_request(resource), stored, peering, "here", gateways)


def status_of(resource: Resource) -> dict[str, Any]:
    return plan.compose_status(plan.parse_request(resource), secret(), False)


def test_an_acceptor_generates_a_token_only_if_its_secret_lacks_one() -> None:
    acceptor = document(ACCEPTOR, status_of(document(ACCEPTOR)))
    assert step(acceptor, secret(), ACCEPTED) is Step.NOTHING
    assert step(document(ACCEPTOR, annotations={plan.VERSION: "3"}), secret(), ACCEPTED) is Step.NOTHING, "restored"
    for stored, peering in ((None, None), (secret(), None), (None, ACCEPTED), (secret("earlier"), ACCEPTED)):
        assert step(acceptor, stored, peering) is Step.GENERATE
    assert step(document(ACCEPTOR, secret={**SECRET, "key": "other"}), secret(), ACCEPTED) is Step.GENERATE


@pytest.mark.parametrize(("version", "expected"), [("1", Step.NOTHING), ("2", Step.NOTHING), ("3", Step.GENERATE)])
def test_a_higher_version_makes_a_new_token(version: str, expected: Step) -> None:
    status = status_of(document(ACCEPTOR, annotations={plan.VERSION: "2"}))
    assert step(document(ACCEPTOR, status, annotations={plan.VERSION: version}), secret(), ACCEPTED) is expected


def test_an_unused_token_follows_the_mesh_entry() -> None:
    acceptor = document(ACCEPTOR, status_of(document(ACCEPTOR)))
    assert step(acceptor, secret(), Peering("id", "PENDING", meta=OURS), gateways=True) is Step.GENERATE
    assert step(acceptor, secret(), ACCEPTED, gateways=True) is Step.NOTHING


def test_a_dialer_uses_each_token_once() -> None:
    used = status_of(document(DIALER))
    assert step(document(DIALER), secret(), None) is Step.ESTABLISH
    assert step(document(DIALER), secret(), Peering("other", "PENDING", "id", OURS)) is Step.ESTABLISH
    assert step(document(DIALER), secret(), DIALLED) is Step.NOTHING, "its status was lost"
    assert (
        step(document(DIALER, used, annotations={plan.VERSION: "9"}), secret(resource_version="7"), DIALLED)
        is Step.NOTHING
    )
    assert step(document(DIALER, used), secret(once="2"), DIALLED) is Step.ESTABLISH


def test_the_peering_of_an_earlier_document_ends_first() -> None:
    assert step(document(ACCEPTOR), None, DIALLED) is Step.DELETE
    assert step(document(ACCEPTOR, namespace="other"), None, ACCEPTED) is Step.DELETE


@pytest.mark.parametrize("meta", [{}, {plan.OWNER: "there/shop"}])
def test_a_foreign_peering_is_taken_over_with_its_token_or_on_request(meta: dict[str, str]) -> None:
    foreign = Peering("id", "ACTIVE", meta=meta)
    with pytest.raises(PeeringError, match="someone else has created"):
        step(document(ACCEPTOR), None, foreign)
    assert step(document(ACCEPTOR), secret(), foreign) is Step.NOTHING
    assert step(document(ACCEPTOR, annotations={MIGRATE: "true"}), None, foreign) is Step.GENERATE


@pytest.mark.parametrize(
    ("resource", "stored", "reason"),
    [
        (document(ACCEPTOR, secret=7), None, "spec.peer.secret is required"),
        (document(ACCEPTOR, secret={**SECRET, "name": "../lictor"}), None, "spec.peer.secret.name"),
        (document(ACCEPTOR, secret={**SECRET, "backend": "vault"}), None, "spec.peer.secret.backend"),
        (document(ACCEPTOR, name="a.b"), None, "metadata.name"),
        (document(ACCEPTOR, annotations={plan.VERSION: "v2"}), None, "must be a number"),
        (document(ACCEPTOR), secret(labels={}), "for something else"),
        (document(ACCEPTOR), secret(annotations={plan.WRITTEN_FOR: "here/north"}), "for something else"),
        (document(DIALER), None, "there is no Secret 'token'"),
        (
            document(DIALER),
            TokenSecret(Metadata(), {"data": b"password \xff"}),
            "has no peering token under the key 'data'$",
        ),
    ],
)
def test_unusable_documents_are_reported(resource: Resource, stored: TokenSecret | None, reason: str) -> None:
    with pytest.raises(PeeringError, match=reason):
        step(resource, stored, None)
