"""A server never invents keys that another one's data contradicts."""

import asyncio

import pytest

from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.servers import start
from kubernetes_controller.servers.settings import ServerPod, generate_secrets
from kubernetes_controller.servers.start import StartError, prepare_start
from kubernetes_controller.servers.volume import ServerVolume
from tests.kubernetes_controller.object_store import SECRETS, ObjectStore

STATEFUL_SET = "/apis/apps/v1/namespaces/lictor/statefulsets/lictor-server"


@pytest.fixture
def api():
    api = ObjectStore()
    api.objects[STATEFUL_SET] = {"spec": {"replicas": 3}}
    return api


@pytest.fixture
def run(api, tmp_path):
    """Start a server; its claim is made in some year."""

    async def run(number, year=2030):
        pod, directory = ServerPod(f"lictor-server-{number}", "lictor", "10.0.0.1"), tmp_path / str(number)
        about = {"name": f"data-{pod.name}", "creationTimestamp": f"{year}-01-01T00:00:00Z"}
        api.objects.setdefault(f"/api/v1/namespaces/lictor/persistentvolumeclaims/{about['name']}", {"metadata": about})
        prepared = await prepare_start(api, pod, ServerVolume(directory), None)
        (directory / "raft").mkdir(exist_ok=True)
        return prepared

    return run


async def test_the_first_server_creates_a_secret_that_no_tool_prunes(api, run):
    first, second = await run(0), await run(1)
    assert first == second == (api.read_secret("lictor"), 3, "")
    assert api.objects[f"{SECRETS}/lictor"]["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


@pytest.mark.parametrize("left", [None, (), ("ca.crt", "token")])
async def test_a_server_restores_a_deleted_or_emptied_secret(api, run, left):
    keys = (await run(0)).keys
    del api.objects[f"{SECRETS}/lictor"]
    if left is not None:
        api.put_secret("lictor", {name: keys[name] for name in left})
    assert (await run(0)).keys == keys == api.read_secret("lictor")


async def test_a_server_with_the_data_of_0_8_and_no_keys_does_not_start(api, run, tmp_path):
    (tmp_path / "0/raft").mkdir(parents=True)
    with pytest.raises(StartError, match="lacks the keys"):
        await run(0)
    assert api.read_secret("lictor") == {}


async def test_a_server_with_a_new_volume_waits_for_an_older_one(api, run, monkeypatch):
    monkeypatch.setattr(start, "KEYS_POLL_INTERVAL", 0)
    keys = (await run(0)).keys
    del api.objects[f"{SECRETS}/lictor"]
    waiting = asyncio.create_task(run(1, year=2031))
    for _ in range(10):
        await asyncio.sleep(0)
    assert not waiting.done() and api.read_secret("lictor") == {}
    await run(0)
    assert (await waiting).keys == keys


async def test_an_operator_may_change_keys_but_those_of_another_installation_are_refused(api, run, tmp_path):
    changed = {**(await run(0)).keys, "token": "another"}
    api.put_secret("lictor", changed)
    assert (await run(0)).keys == changed
    api.put_secret("lictor", generate_secrets())
    with pytest.raises(StartError, match="another installation"):
        await run(0)
    assert ServerVolume(tmp_path / "0").read_keys() == changed


async def test_a_server_without_data_needs_to_know_whether_there_is_a_mesh_to_continue(api, run):
    api.put_secret("lictor-mesh-ca", {"export": "text"})
    assert (await run(0)).trust == "text"
    api.forbidden.add(f"{SECRETS}/lictor-mesh-ca")
    assert (await run(0)).trust == ""
    with pytest.raises(KubernetesError):
        await run(1)


async def test_a_surplus_server_does_not_expect_to_be_alone(api, run):
    api.objects[STATEFUL_SET]["spec"]["replicas"] = 1
    assert [(await run(number)).expect for number in (0, 2)] == [1, 3]


async def test_a_server_that_has_left_returns_as_a_new_one(run, tmp_path):
    for text in ("first", "second"):
        await run(0)
        (tmp_path / "0/node-id").write_text(text)
        ServerVolume(tmp_path / "0").mark_as_left()
        await run(0)
        assert (tmp_path / "0/before-leaving/node-id").read_text() == text and not (tmp_path / "0/node-id").exists()
