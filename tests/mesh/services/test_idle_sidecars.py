from mesh.services.idle_sidecars import add_advice, remove_advice


def test_advice_can_be_removed_again() -> None:
    output = "dial tcp 127.0.0.1:21000: connect: connection refused (again)"
    assert "lictor connect envoy -sidecar-for=web-1 (" in add_advice("web-1", output)
    assert remove_advice(add_advice("web-1", output)) == output
    assert remove_advice("HTTP GET: 500 (no)") == "HTTP GET: 500 (no)"
