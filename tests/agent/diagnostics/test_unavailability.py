"""The line that says why the cluster does not respond."""

import pytest

from agent.diagnostics.unavailability import ClusterView, explain_unavailability
from gossip.core import Status
from tests.agent.diagnostics.members import CLIENT, server


@pytest.mark.parametrize(
    ("view", "text"),
    [
        (
            ClusterView([server(1), CLIENT]),
            "waiting for 2 more servers: 1 of 3 is here (s1). Start the others with -retry-join=10.0.0.1",
        ),
        (
            ClusterView([server(1, port=9000), server(2)], join_failure="10.0.0.3:8301: no route to host"),
            "waiting for 1 more server: 2 of 3 are here (s1, s2). Start the other with -retry-join=10.0.0.1:9000. "
            "It cannot join 10.0.0.3:8301: no route to host",
        ),
        (
            ClusterView([server(1), server(2, status=Status.FAILED), server(3, status=Status.FAILED)], may_name=False),
            "2 of 3 servers are not responding (10.0.0.2:8300, 10.0.0.3:8300): start them again with their data",
        ),
        (
            ClusterView([server(1), server(2), server(3, 5), server(4), server(5)]),
            "the servers do not agree on bootstrap_expect (s1: 3, s2: 3, s3: 5, s4: 3, s5: 3): give all of them "
            "the same number",
        ),
        (
            ClusterView([server(1, 0)]),
            "no server leads, and none may bootstrap a cluster. If there has been one, `lictor check` on a server "
            "names those that are missing. Only for a new cluster, start its first server with -bootstrap-expect=1",
        ),
        (
            ClusterView([server(1, 0)], raft_voters=["10.0.0.1:8300", "10.0.0.2:8300", "10.0.0.3:8300"]),
            "2 of 3 servers are not responding (10.0.0.2:8300, 10.0.0.3:8300): start them again with their data, or "
            "repair the network to them",
        ),
        (
            ClusterView([server(1)], name_conflict="10.0.0.2:8301"),
            "another agent has the same name (10.0.0.2:8301): give each a unique name, with -node=NAME",
        ),
        (
            ClusterView([CLIENT], True, "10.0.0.1:8301: connection refused"),
            "this agent cannot join the cluster: 10.0.0.1:8301: connection refused",
        ),
        (ClusterView([CLIENT], True), "this agent is still joining the cluster"),
        (ClusterView([CLIENT, server(1, status=Status.FAILED)]), "no server is responding any more (s1)"),
        (
            ClusterView([CLIENT]),
            "this agent is a client and knows no server: specify one with -retry-join=ADDRESS, or make this one a "
            "server",
        ),
    ],
)
def test_every_reason_comes_with_advice(view: ClusterView, text: str) -> None:
    assert explain_unavailability(view) == text


def test_an_election_is_expected_when_all_servers_are_present() -> None:
    text = explain_unavailability(ClusterView([server(1), server(2), server(3)]))
    assert text.startswith("the servers are about to elect a leader")
