"""What `lictor check` says about the size of proxies."""

from agent.diagnostics.findings import Result
from agent.diagnostics.proxies import ProxyFacts, diagnose_proxies


def test_loading_on_first_call_is_proposed_only_in_large_meshes():
    assert not list(diagnose_proxies(ProxyFacts(loaded_services=[199, 3]), 0))
    (finding,) = diagnose_proxies(ProxyFacts(loaded_services=[200, 3, 450]), 0)
    assert finding.result is Result.WARNING and finding.text.startswith(
        "2 Envoys of this agent load up to 450 services"
    )
    assert "envoy_load_on_first_call" in finding.advice
