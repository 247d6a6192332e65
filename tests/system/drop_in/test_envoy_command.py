"""What `connect envoy` derives from its flags and from the proxy's settings."""

import json
import uuid

import pytest

from tests.system.drop_in.lab import acl_settings


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(acl=acl_settings())


def run_bootstrap(server, *flags, **environment):
    return server.cli("connect", "envoy", "-bootstrap", "-grpc-addr=127.0.0.1:8502", *flags, **environment)


def bootstrap(server, *flags, **environment):
    result = run_bootstrap(server, *flags, **environment)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def register_sidecar(server, **settings):
    """Return the flag that selects a new sidecar."""
    name, proxy = str(uuid.uuid4()), {"DestinationServiceName": "web", "Config": settings}
    server.put("agent/service/register", {"Kind": "connect-proxy", "Name": name, "Port": 21000, "Proxy": proxy})
    return f"-proxy-id={name}"


def register_gateway(server, *flags):
    name = str(uuid.uuid4())
    bootstrap(server, "-gateway=mesh", "-register", f"-service={name}", *flags)
    return server.get(f"agent/service/{name}")


def address_of(resource):
    return "{address}:{port_value}".format(**resource["address"]["socket_address"])


def test_an_ingress_gateway_serves_ready_without_register(server):
    server.put("agent/service/register", {"Kind": "ingress-gateway", "Name": "door", "Port": 9443})
    (listener,) = bootstrap(server, "-gateway=ingress", "-address=:9443")["static_resources"]["listeners"]
    assert address_of(listener) == "127.0.0.1:9443"


def test_the_default_port_of_ready_yields_to_listeners_and_services(lictor_only, lab):
    server = lab.start_server()
    server.put("agent/service/register", {"Kind": "ingress-gateway", "Name": "door", "Port": 8443})
    assert "listeners" in bootstrap(server, "-gateway=ingress")["static_resources"]
    server.write_entry("ingress-gateway", "door", Listeners=[{"Port": 8443, "Services": [{"Name": "web"}]}])
    assert "listeners" not in bootstrap(server, "-gateway=ingress")["static_resources"]
    server.write_entry("ingress-gateway", "door")
    server.put("agent/service/register", {"Name": "web", "Port": 8443})
    assert "listeners" not in bootstrap(server, "-gateway=ingress")["static_resources"]


def test_an_empty_backend_port_means_envoys_own_metrics(server):
    proxy = register_sidecar(server, envoy_prometheus_bind_addr="127.0.0.1:1")
    assert bootstrap(server, proxy, "-prometheus-backend-port=") == bootstrap(server, proxy)


def test_a_template_can_write_the_list_of_admin_logs(server):
    proxy = register_sidecar(server, envoy_bootstrap_json_tpl='{"admin": {"access_log": {{ .AdminAccessLogConfig }}}}')
    assert bootstrap(server, proxy) == {"admin": {"access_log": []}}


def test_a_gateway_in_the_catalog_needs_no_agent_read(server):
    service = {"Kind": "ingress-gateway", "Service": "far", "Port": 1}
    server.put("catalog/register", {"Node": "other", "Address": "127.0.0.1", "Service": service})
    token = server.create_token('service "far" { policy = "write" }\nnode "other" { policy = "read" }')
    document = bootstrap(server, "-node-name=other", "-proxy-id=far", f"-token={token}")
    assert list(map(address_of, document["static_resources"]["listeners"])) == ["127.0.0.1:8443"]


def test_registering_a_gateway_needs_no_agent_read(server):
    token = server.create_token('service_prefix "" { policy = "write" }')
    gateway = register_gateway(server, f"-token={token}", "-deregister-after-critical=")
    assert (gateway["Address"], gateway["Port"]) == ("", 8443)


def test_a_gateways_address_may_be_a_port_or_a_name(server):
    gateway = register_gateway(server, "-address=:9443", "-wan-address=lb.example.com:443")
    assert (gateway["Address"], gateway["Port"]) == ("", 9443)
    assert gateway["TaggedAddresses"] == {"wan": {"Address": "lb.example.com", "Port": 443}}
    assert run_bootstrap(server, "-gateway=mesh", "-register", "-address=localhost:1").returncode == 1
    assert register_gateway(server, "-address=localhost:1", "-bind-address=a=127.0.0.1")["Address"] == "localhost"


@pytest.mark.parametrize(("wan", "is_bound"), [("127.0.0.1:9444", True), ("203.0.113.9", False)])
def test_a_gateway_listens_at_a_local_wan_address(server, wan, is_bound):
    settings = register_gateway(server, "-address=127.0.0.1", f"-wan-address={wan}")["Proxy"].get("Config", {})
    assert settings.get("envoy_gateway_bind_tagged_addresses", False) is is_bound


def test_an_ordinary_service_gets_no_bootstrap(server):
    server.put("agent/service/register", {"Name": "plain"})
    result = run_bootstrap(server, "-proxy-id=plain")
    assert result.returncode == 1 and "not a Connect proxy or gateway" in result.stderr


def test_a_missing_token_is_reported(server):
    policy = server.put("acl/policy", {"Name": "public", "Rules": 'service_prefix "" { policy = "read" }'})
    server.put("acl/token/00000000-0000-0000-0000-000000000002", {"Policies": [{"ID": policy["ID"]}]})
    result = run_bootstrap(server, register_sidecar(server), CONSUL_HTTP_TOKEN="")
    assert result.returncode == 0 and "No ACL token was provided to Envoy" in result.stderr


def test_the_admin_interface_takes_any_port_and_an_empty_log_path(server):
    flags = "-admin-bind=LOCALHOST:0", "-admin-access-log-path=", "--", "-l", "debug"
    admin = bootstrap(server, register_sidecar(server), *flags)["admin"]
    assert (address_of(admin), admin["access_log_path"]) == ("127.0.0.1:0", "/dev/null")


def test_the_bootstrap_of_a_gateway_with_keys_needs_a_fixed_admin_port(lictor_only, server):
    result = run_bootstrap(server, "-gateway=terminating", "-register", "-admin-bind=127.0.0.1:0")
    assert result.returncode == 1 and "needs a fixed port" in result.stderr


@pytest.mark.parametrize(
    ("tags", "expected"),
    [
        (["canary", "Team=A", "local_cluster=mine"], ["canary=1", "team=A", "local_cluster=mine"]),
        ("team=a", ["team=a", "local_cluster=web"]),
    ],
)
def test_stats_tags_are_normalized(server, tags, expected):
    rows = bootstrap(server, register_sidecar(server, envoy_stats_tags=tags))["stats_config"]["stats_tags"]
    assert [f"{row['tag_name']}={row['fixed_value']}" for row in rows if "consul." not in row["tag_name"]] == expected


def test_the_collector_does_not_slow_down_other_sinks(server):
    settings = {"Envoy_Statsd_URL": "unix:///example/statsd", "envoy_telemetry_collector_bind_socket_dir": "/example"}
    document = bootstrap(server, register_sidecar(server, **settings))
    assert document["stats_sinks"][0]["typedConfig"]["address"] == {"pipe": {"path": "/example/statsd"}}
    assert "stats_flush_interval" not in document


def test_a_custom_admin_cluster_replaces_the_generated_one(server):
    settings = {"envoy_stats_bind_addr": "127.0.0.1:1", "envoy_extra_static_clusters_json": '{"name": "self_admin"}'}
    clusters = bootstrap(server, register_sidecar(server, **settings))["static_resources"]["clusters"]
    assert clusters[1:] == [{"name": "self_admin"}]


def read_authorities(server, address, folder):
    (folder / "nested").mkdir()
    (folder / "nested" / "ca.pem").write_text("PEM\n")
    document = bootstrap(server, register_sidecar(server), f"-grpc-addr={address}", f"-grpc-ca-path={folder}")
    tls = document["static_resources"]["clusters"][0]["transport_socket"]["typed_config"]
    return tls["common_tls_context"]["validation_context"]["trusted_ca"]["inline_string"]


def test_a_directory_of_cas_turns_on_tls_for_a_socket(server, tmp_path):
    assert read_authorities(server, f"unix://{tmp_path}/grpc", tmp_path) == "PEM\n"


def test_https_in_capitals_means_tls(lictor_only, server, tmp_path):
    assert read_authorities(server, "HTTPS://127.0.0.1:8503", tmp_path) == "PEM\n"


@pytest.mark.parametrize("flags", [(), ("-node-name=node1",)])
def test_the_environment_selects_the_proxy(server, flags):
    name = register_sidecar(server).removeprefix("-proxy-id=")
    server.until(lambda: server.get(f"catalog/service/{name}"))
    assert bootstrap(server, *flags, CONNECT_PROXY_ID=name)["node"]["id"] == name


def test_empty_json_settings_replace_the_defaults(server):
    document = bootstrap(server, register_sidecar(server, envoy_stats_config_json="{}", envoy_tracing_json="null"))
    assert (document["stats_config"], document.get("tracing")) == ({}, None)


def test_a_sinks_url_may_be_escaped_and_in_a_variable_of_any_name(server):
    proxy = register_sidecar(server, envoy_statsd_url="$stats-url")
    (sink,) = bootstrap(server, proxy, **{"stats-url": "unix:///example/a%20b"})["stats_sinks"]
    assert sink["typedConfig"]["address"] == {"pipe": {"path": "/example/a b"}}


def test_an_option_with_its_value_in_one_word_is_not_repeated(server, tmp_path):
    binary = tmp_path / "envoy"
    binary.write_text('#!/bin/sh\n[ "$1" = --version ] && exec echo "envoy 1.26.4"\ncat "$2" >/dev/null\necho "$@"')
    binary.chmod(0o700)
    flags = f"-envoy-binary={binary}", f"-grpc-addr={server.address('grpc')}", "-admin-bind=localhost:0"
    result = server.cli("connect", "envoy", register_sidecar(server), *flags, "--", "-l error", "--base-id 5")
    assert [result.stdout.split().count(option) for option in ("-l", "--base-id")] == [1, 1], result.stderr


def test_a_template_gets_all_extra_resources_before_the_generated_ones(server):
    proxy = register_sidecar(
        server,
        envoy_bootstrap_json_tpl='{"all": [{{ .StaticClustersJSON }}, {{ .StaticListenersJSON }}]}',
        envoy_extra_static_clusters_json='{"name": "local_agent"}, {}',
        envoy_extra_static_listeners_json='{"name": "extra"}',
        envoy_stats_bind_addr="127.0.0.1:1",
    )
    names = [resource.get("name") for resource in bootstrap(server, proxy)["all"]]
    assert names == ["local_agent", None, "self_admin", "extra", "envoy_metrics_listener"]


def test_a_wrapper_of_envoy_does_not_ignore_broken_pipes(server, tmp_path):
    binary = tmp_path / "envoy"
    binary.write_text("#!/bin/sh\ncat \"$2\" >/dev/null\nsh -c 'kill -PIPE $$'\necho $?")
    binary.chmod(0o700)
    flags = f"-envoy-binary={binary}", f"-grpc-addr={server.address('grpc')}", "-admin-bind=localhost:0"
    result = server.cli("connect", "envoy", register_sidecar(server), *flags, "-ignore-envoy-compatibility")
    assert result.stdout.endswith("141\n"), result.stderr
