"""go-spiffe and Python's `spiffe` at the socket of a client agent, with three servers."""

import itertools
import signal
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import jwt
import pytest

from tests.support.process import free_ports
from tests.support.services.vault import running_vault
from tests.support.tools import need_root
from tests.support.waiting import until
from tests.system.mesh.spiffe.programs import ME, shares_mesh

pytestmark = [pytest.mark.timeout(1200), shares_mesh]
LIBRARIES = ("go", "python")


def serve(program):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    program.expect("ok", "serve", address)
    return address


@pytest.mark.parametrize(("first", "second"), [LIBRARIES, LIBRARIES[::-1]])
def test_two_users_get_two_identities_and_a_third_none(host, first, second):
    need_root()
    host.register("web", Identity={"User": "nobody"})
    host.register("api", Identity={"User": "4000000000"})
    web, api, other = host.run(first, 65534), host.run(second, 4000000000), host.run(first, 4242)

    web.expect(host.id_of("web"), "get", serve(api), host.id_of("api"))
    assert api("validate", web("jwt", "api"), "api") == host.id_of("web")
    assert "another audience" in api("validate", web("jwt", "vault"), "api")
    for words in (["id"], ["jwt", "api"], ["validate", web("jwt", "api"), "api"]):
        assert "no service of this agent has an identity for the user 4242" in other(*words)


@pytest.mark.parametrize("proxy", ["envoy", "proxy"])
def test_programs_and_sidecars_call_each_other_and_intentions_decide(host, proxy):
    own, upstream = free_ports(2)
    host.register("web", Identity=ME, Address="127.0.0.1", Port=own, Connect={"Native": True})
    port = host.serve("api", proxy, Upstreams=[{"DestinationName": "web", "LocalBindPort": upstream}])
    programs, call = list(map(host.run, LIBRARIES)), ("get", f"127.0.0.1:{port}", host.id_of("api"))
    for action, result in (("allow", "ok"), ("deny", "error: "), ("allow", "ok")):
        host.write("service-intentions", "api", Sources=[{"Name": "web", "Action": action}])
        for program in programs:
            program.expect(result, *call)

    programs[0].expect("ok", "serve", f"127.0.0.1:{own}")
    with until(lambda: urllib.request.urlopen(f"http://127.0.0.1:{upstream}", timeout=20)) as response:
        assert response.read().decode().startswith(host.id_of("api"))


def test_no_handshake_fails_while_the_root_rotates_and_the_leader_and_the_agent_die(host):
    host.register("web", Identity=ME)
    web, is_done, answers = host.id_of("web"), threading.Event(), {}
    targets = [(serve(host.run(library)), web) for library in LIBRARIES]
    targets.append((f"127.0.0.1:{host.serve('api', 'envoy')}", host.id_of("api")))
    calls = list(itertools.product(map(host.run, LIBRARIES), targets))
    for program, target in calls:
        answers[program, target] = program.expect("", "get", *target)

    def call_all():
        while not is_done.wait(0.02):
            for program, target in calls:
                assert not program("get", *target).startswith("error"), (program.process.args, target, program.last)
                answers[program, target] = program.last

    def renew_after(*changes):
        earlier = set(answers.values()) - {"ok"}
        for change in changes:
            change()
        until(lambda: traffic.done() or earlier.isdisjoint(answers.values()))

    with ThreadPoolExecutor() as pool:
        traffic = pool.submit(call_all)
        try:
            renew_after(host.rotate_root, host.kill_leader)
            renew_after(lambda: host.agent.stop(signal.SIGKILL), host.agent.start, host.agent.ready)
            renew_after(host.rotate_root)
        finally:
            is_done.set()
        traffic.result()


def test_vault_accepts_tokens_by_discovery_also_after_a_change_of_keys(host, tmp_path):
    host.register("web", Identity=ME)
    web, issuer = host.run("go"), f"http://127.0.0.1:{host.agent.ports['http']}/v1/connect/oidc"
    host.configure_ca(JWTIssuer=issuer)
    until(lambda: host.agent.json("GET", "/v1/connect/oidc/.well-known/openid-configuration"))

    def log_in(token):
        return vault.ask("POST", "auth/jwt/login", {"role": "web", "jwt": token}, token="")["auth"]["client_token"]

    def rotate(flag):
        output = host.agent.cli("connect", "ca", "rotate-jwt-key", flag).stdout
        until(lambda: jwt.get_unverified_header(web.expect("ey", "jwt", "vault"))["kid"] in output)
        until(lambda: log_in(web.last))

    with running_vault(tmp_path) as vault:
        vault.ask("POST", "sys/auth/jwt", {"type": "jwt"})
        vault.ask("POST", "auth/jwt/config", {"oidc_discovery_url": issuer})
        role = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "vault", "bound_subject": host.id_of("web")}
        vault.ask("POST", "auth/jwt/role/web", role)
        first = web.expect("ey", "jwt", "vault")
        assert log_in(first)
        rotate("-delay=0s")
        assert log_in(first)
        rotate("-revoke")
        assert "no key of" in web("validate", first, "vault")
        with pytest.raises(AssertionError, match="signature"):
            log_in(first)
