"""`login -type=oidc`: the command receives the browser's callback and writes the token; then `logout`."""

import re
from pathlib import Path
from urllib.request import urlopen

from tests.server.acl.login.provider import Provider, with_key
from tests.support.process import Agent, free_ports

ROOT = "10000000-0000-4000-8000-000000000001"


def _log_out(agent: Agent, sink: Path, page: str) -> None:
    """Log out in each way, with a fake browser that records the URLs it opens."""
    saved, opened = sink.with_name("token.oidc-logout"), sink.with_name("opened")
    url = saved.read_text()
    assert url.startswith(page) and saved.stat().st_mode & 0o777 == 0o600
    browser = {"BROWSER": f"sh -c 'echo \"$0\" > {opened}' %s", "CONSUL_LOGOUT_OPEN_BROWSER": "true"}
    shown = f"To also end your identity provider session, open the following URL in a browser:\n    {url}\n"
    unreachable = agent.cli("logout", f"-token-file={sink}", f"-http-addr=unix://{sink}.socket", **browser)
    assert (unreachable.returncode, unreachable.stdout) == (1, "") and saved.exists()
    run = agent.cli("logout", f"-token-file={sink}", **browser)
    assert run.returncode == 0, run.stderr
    assert run.stdout == f"{shown}Opened the identity provider logout URL in your default browser.\n"
    assert opened.read_text() == f"{url}\n" and not saved.exists()
    saved.write_text(url)
    assert agent.cli("logout", "-token=other", CONSUL_HTTP_TOKEN_FILE=str(sink), **browser).stdout == ""
    expired = agent.cli("logout", "-open-browser=false", CONSUL_HTTP_TOKEN_FILE=str(sink), **browser)
    assert (expired.returncode, expired.stdout) == (1, shown) and "ACL not found" in expired.stderr
    saved.write_text("file:///etc/hosts")
    assert "contains no https URL" in agent.cli("logout", f"-token-file={sink}", **browser).stderr


def test_a_user_logs_in_through_a_browser_and_logs_out(tmp_path: Path) -> None:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
    agent = Agent(tmp_path / "agent", ["-dev"], {"acl": acl})
    provider = Provider()
    agent.start()
    try:
        agent.until(lambda: agent.json("GET", f"/v1/acl/tokens?token={ROOT}"))
        (port,) = free_ports(1)
        config = provider.config("http://localhost:8550/oidc/callback", **with_key())
        agent.json("PUT", f"/v1/acl/auth-method?token={ROOT}", {"Name": "corp", "Type": "oidc", "Config": config})
        rule = {"AuthMethod": "corp", "BindType": "service", "BindName": "${value.name}"}
        agent.json("PUT", f"/v1/acl/binding-rule?token={ROOT}", rule)
        sink = tmp_path / "token"
        words = ("login", "-method=corp", "-type=oidc", f"-token-sink-file={sink}")
        with agent.running(*words, f"-oidc-callback-listen-addr=localhost:{port}", BROWSER="true") as process:
            assert process.stderr is not None
            url = next(found[0] for line in process.stderr if (found := re.search(r"http://127\S+", line)))
            with urlopen(url, timeout=60) as page:
                assert b"You can close this page." in page.read()
            assert process.wait(60) == 0
        assert sink.stat().st_mode & 0o777 == 0o600
        own = agent.json("GET", f"/v1/acl/token/self?token={sink.read_text()}")
        assert own["AuthMethod"] == "corp" and own["ServiceIdentities"] == [{"ServiceName": "alice"}]
        assert "IDPLogoutURL" not in own
        _log_out(agent, sink, f"{provider.end_session}?id_token_hint=")
        key = config["OIDCClientAssertion"]["PrivateKey"]["PemKey"]
        assert key.splitlines()[1] not in agent.log.read_text()
    finally:
        agent.stop()
        provider.shutdown()
        provider.server_close()
