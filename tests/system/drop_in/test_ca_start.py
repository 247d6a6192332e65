"""A CA that is not ready yet, and the spellings of its settings."""


def test_there_are_no_roots_before_a_secondary_has_reached_the_primary(lab):
    server = lab.start_server(datacenter="dc2", primary_datacenter="dc1")
    for path in ("connect/ca/roots", "connect/ca/roots?pem=true", "agent/connect/ca/roots"):
        response = server.send("GET", path)
        assert response.status == 500 and "CA has not finished initializing" in response.text


def test_the_spelling_of_the_api_wins_over_that_of_files(lab):
    server = lab.start_server()
    server.until(lambda: server.get("connect/ca/roots")["Roots"])
    settings = {"PrivateKeyBits": 384, "private_key_bits": 521}
    server.put("connect/ca/configuration", {"Provider": "consul", "Config": settings})
    assert [root["PrivateKeyBits"] for root in server.get("connect/ca/roots")["Roots"] if root["Active"]] == [384]
