"""Commands whose flags mean something else together."""

import json

import pytest


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server()


def export_of(*keys):
    return json.dumps([{"key": key, "value": "MQ=="} for key in keys])


def test_keys_with_recurse_lists_the_whole_tree(server):
    keys = ["tree/a", "tree/b/c", "tree/b/d/e"]
    for key in keys:
        server.put(f"kv/{key}", b"hidden")
    assert server.cli("kv", "get", "-keys", "tree/").stdout.split() == ["tree/a", "tree/b/"]
    assert server.cli("kv", "get", "-keys", "-recurse", "tree").stdout.split() == keys
    details = server.cli("kv", "get", "-keys", "-recurse", "-detailed", "tree").stdout
    assert [line.split()[1] for line in details.splitlines() if line.startswith("Key")] == keys
    assert "hidden" not in details


@pytest.mark.parametrize(("prefix", "folder"), [("one", "one"), ("two//", "two"), ("./three//x", "three/x")])
def test_an_import_joins_prefix_and_key_with_one_slash(server, prefix, folder):
    assert server.cli("kv", "import", f"-prefix={prefix}", export_of("/db/host", "empty/")).returncode == 0
    assert server.get(f"kv/{folder}?keys") == [f"{folder}/db/host", f"{folder}/empty/"]


def test_an_import_drops_the_leading_slash_of_a_prefix(lictor_only, server):
    assert server.cli("kv", "import", "-prefix=/rooted", export_of("a")).returncode == 0
    assert server.get("kv/rooted/a?raw") == 1


def test_an_import_refuses_keys_that_a_prefix_would_merge(lictor_only, server):
    result = server.cli("kv", "import", "-prefix=merged", export_of("a", "/a"))
    assert (result.returncode, "would both become 'merged/a'" in result.stderr) == (1, True)
    assert server.send("GET", "kv/merged/a").status == 404


def create_from_file(server, folder, destination, *flags, **fields):
    """Return the command's exit code, and the resulting actions of the local service `guest`."""
    file = folder / "intention.json"
    file.write_text(json.dumps({"SourceName": "guest", "DestinationName": destination, **fields}))
    code = server.cli("intention", "create", *flags, "-file", str(file)).returncode
    rows = [row for row in server.get("connect/intentions") if row["DestinationName"] == destination]
    return code, [row.get("Action") for row in rows if not row.get("SourcePeer")]


def test_a_file_without_an_action_allows_nothing(server, tmp_path):
    assert create_from_file(server, tmp_path, "vault") == (1, [])
    assert create_from_file(server, tmp_path, "vault", Acton="deny") == (1, [])
    assert create_from_file(server, tmp_path, "vault", Action="deny") == (0, ["deny"])


@pytest.mark.parametrize("action", ["allow", "deny"])
def test_a_flag_supplies_the_action_that_a_file_lacks(lictor_only, server, tmp_path, action):
    assert create_from_file(server, tmp_path, f"to-{action}", f"-{action}") == (0, [action])


def test_deny_refuses_a_file_that_allows(lictor_only, server, tmp_path):
    assert create_from_file(server, tmp_path, "till", "-deny", Action="allow") == (1, [])


def test_a_file_about_a_peers_service_does_not_replace_the_local_namesake(lictor_only, server, tmp_path):
    server.write_entry("service-intentions", "bank", Sources=[{"Name": "guest", "Action": "deny"}])
    assert create_from_file(server, tmp_path, "bank", "-replace", Action="allow", SourcePeer="west") == (1, ["deny"])


def test_an_export_by_name_reports_the_peers_that_it_cuts_off(lictor_only, server):
    assert not server.cli("services", "export", "-name=*", "-consumer-peers=east,west").stderr
    assert (
        "cannot call the service: east\n" in server.cli("services", "export", "-name=db", "-consumer-peers=west").stderr
    )


def test_a_value_may_resemble_the_help_flag(server):
    assert server.cli("", "kv", "put", "options", "-h=db", COMP_LINE="").returncode == 0
    assert server.send("GET", "kv/options?raw").text == "-h=db"


def test_a_flag_before_the_command_is_no_unknown_command(server):
    assert server.cli("-stale", "kv", "export").returncode == 1


def test_an_export_escapes_html_and_an_empty_value_has_no_padding(server):
    server.put("kv/r&d", b"")
    assert r'"key": "r\u0026d"' in server.cli("kv", "export", "r&d").stdout
    assert server.cli("kv", "get", "-detailed", "r&d").stdout.endswith("\nValue\n")


def test_a_snapshot_is_not_written_through_a_leftover_link(server, tmp_path):
    (tmp_path / "backup.unverified").symlink_to(tmp_path / "other")
    assert server.cli("snapshot", "save", str(tmp_path / "backup")).returncode == 0
    assert not (tmp_path / "other").exists()


def test_the_snapshot_in_a_data_directory_can_be_inspected(lab):
    server = lab.start_server(raft_snapshot_threshold=1, raft_snapshot_interval="100ms")

    def inspect():
        states = lab.folder.rglob("state.bin")
        return any("Register" in server.cli("snapshot", "inspect", str(state)).stdout for state in states)

    server.until(inspect)


def test_rtt_finds_a_node_whose_name_is_no_clean_path(server):
    node = "tcp://db"
    server.put("catalog/register", {"Node": node, "Address": "127.0.0.1"})
    server.put("coordinate/update", {"Node": node, "Coord": {"Vec": [0] * 8, "Height": 0.001}})
    server.until(lambda: any(row["Node"] == node for row in server.get("coordinate/nodes")))
    assert "rtt: 2.000 ms" in server.cli("rtt", node, node.upper()).stdout
