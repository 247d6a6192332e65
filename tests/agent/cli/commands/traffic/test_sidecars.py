"""`connect suggest-sidecars`, against an API with fixed responses."""

from tests.agent.cli.commands.traffic.fake_api import FakeApi

SUGGESTED = "/v1/traffic/suggested-sidecars"


def test_a_service_without_a_suggestion_is_named_with_the_reason(api: FakeApi) -> None:
    api.responses[SUGGESTED] = []
    code, out, err = api.run("connect", "suggest-sidecars", "shop/nosuch")
    assert (code, out) == (1, "") and "Left out: shop/nosuch. No transparent proxy is registered" in err
    assert "Left out" not in api.run("connect", "suggest-sidecars").err
    api.responses[SUGGESTED] = [{"Service": "idle", "Document": None, "Reason": "No call from or to it was observed."}]
    code, out, err = api.run("connect", "suggest-sidecars", "idle")
    assert (code, out) == (1, "") and "Left out: idle. No call from" in err and "is registered" not in err
