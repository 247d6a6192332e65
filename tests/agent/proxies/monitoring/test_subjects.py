from agent.proxies.monitoring.subjects import Subject, identify_client, issue_ticket, read_ticket
from mesh.signatures import Signer
from model.structs.catalog import NodeService

SUBJECT = Subject(NodeService(kind="connect-proxy", id="web-1", meta={"app": "web"}), "n1", is_pod=True)
CLIENT = identify_client("secret", "web-1")


def test_a_ticket_is_valid_only_for_its_client_and_unchanged():
    signer = Signer(b"key")
    version = "abc" + issue_ticket(SUBJECT, CLIENT, signer.key)
    assert read_ticket(version, CLIENT, signer) == SUBJECT and "secret" not in version
    assert read_ticket(version, identify_client("another", "web-1"), signer) is None
    assert read_ticket(version, CLIENT, Signer(b"another key")) is None
    assert read_ticket(version[:-8] + "AAAAAAAA", CLIENT, signer) is None
    assert all(read_ticket(text, CLIENT, signer) is None for text in ("abc", "abc..", "abc.é.é"))


def test_a_ticket_outlives_the_replacement_of_the_key_by_a_restore():
    signer = Signer(b"key")
    version = issue_ticket(SUBJECT, CLIENT, signer.key)
    assert not signer.use_key(None) and signer.use_key(b"new")
    assert read_ticket(version, CLIENT, signer) == SUBJECT
