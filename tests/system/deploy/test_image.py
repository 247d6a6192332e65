"""The image is built and run as "Installing" says, and carries a mesh in Docker Compose and on a Kubernetes node."""

import re
import shutil

import pytest

from tests.support.containers.docker import docker_shell
from tests.support.containers.podman import make_debian, podman_shell
from tests.support.kubernetes.real_node import PAUSE, RealNode
from tests.support.terminal import code_blocks, type_until_seen
from tests.support.tools import ROOT
from tests.system.kubernetes.installation import entry, manifests, rolled_out

pytestmark = [pytest.mark.xdist_group("packages"), pytest.mark.timeout(3600)]

IMAGE = "localhost/lictor:test"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
SUITES = {"docker.io/library/debian:13-slim": "trixie"}
"""The release of Debian that stands for a base image."""
APPLICATION = """
apiVersion: v1
kind: Service
metadata: {name: NAME}
spec: {selector: {app: NAME}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      containers: [{name: app, image: IMAGE, command: [python3, -m, http.server, "8080"]}]
""".replace("IMAGE", IMAGE)


@pytest.fixture(scope="module")
def builder(release, tmp_path_factory):
    """A shell that has built the image. It has the machine's network, because the build installs Debian's packages."""
    folder = tmp_path_factory.mktemp("image")
    shutil.copytree(release, folder / "checkout/dist")
    shutil.copytree(ROOT / "deploy", folder / "checkout/deploy")
    (base,) = re.findall(r"^ARG BASE=(.*)", (ROOT / "deploy/Containerfile").read_text(), re.MULTILINE)
    with podman_shell(folder, own_network=False) as shell:
        shell.type(f"podman import --change='ENV PATH={PATH}' {make_debian(SUITES[base])} {base}")
        shell.type("cd checkout; podman build -t lictor -f deploy/Containerfile . </dev/null")
        shell.type(f"""printf 'FROM {base}\\nCMD ["sleep", "infinity"]' | podman build -t {PAUSE} -""")
        yield shell
    shutil.rmtree(folder / "checkout")


@pytest.fixture
def kubernetes(builder, tmp_path):
    archive = tmp_path / "images.tar"
    node = RealNode(tmp_path, archive)
    builder.type(f"podman tag lictor {IMAGE}; podman save --multi-image-archive --output={archive} {IMAGE} {PAUSE}")
    with node:
        archive.unlink()
        yield node


@pytest.fixture
def docker(builder, tmp_path):
    name, archive = "docker.io/library/lictor", tmp_path / "image.tar"
    shutil.copytree(ROOT / "deploy/compose", tmp_path / "deploy/compose")
    with docker_shell(tmp_path) as shell:
        builder.type(f"podman tag lictor {name}; podman save --output={archive} {name}; podman untag {name} {name}")
        shell.type(f"docker load --input={archive}; rm {archive}")
        shell.type('docker() { command docker "$@" </dev/null; }')  # Or `exec` would read the next commands.
        yield shell


def test_in_compose_only_allowed_calls_pass_and_the_cluster_outlives_its_containers(docker):
    start, commands = code_blocks("docs/compose-and-ansible.md", "sh")[:2]
    last_call, lictor = start.splitlines()[-1], "docker compose exec agent lictor"
    type_until_seen(docker, start, "api: 200")
    address = docker.type("docker compose exec api hostname -i").strip()
    assert "exit=7" in docker.type(f"docker compose exec web curl -s {address}:8000 || echo exit=$?")
    assert "403" in docker.type("docker compose exec web curl -s -w '%{http_code}' agent:8500/v1/agent/self")
    for name in ("web", "api"):
        (token,) = set(
            re.findall(
                r'"x-consul-token",\s+"value": "(.*)"',
                docker.type(f"docker compose exec {name} curl -s 127.0.0.1:19000/config_dump"),
            )
        )
        assert "Permission denied" in docker.type(
            f"docker compose exec {name} lictor kv put -http-addr=agent:8500 -token={token} a b || true"
        )

    (login,) = re.findall(r"http://\S+#login=", docker.type(commands))
    assert "<html" in docker.type(f"curl -s '{login}'")
    type_until_seen(docker, last_call, "api: 000")

    docker.type(f"{lictor} kv put greeting hello")
    for end in ("docker compose down", "docker compose kill; docker compose down"):
        docker.type(f"{end}; docker compose up --detach")
        type_until_seen(docker, last_call, "api: 200")
        assert "hello" in docker.type(f"{lictor} kv get greeting")


def test_the_image_runs_an_agent(builder):
    builder.type("exec unshare --net bash -e\nip link set lo up")
    builder.type("podman run --rm --network host lictor agent -dev &")
    type_until_seen(builder, "lictor members", "alive")
    builder.type("kill $!; wait $!")


def test_on_a_real_node_pods_of_a_labelled_namespace_get_only_allowed_calls(kubernetes):
    def call(source, target):
        curl = ("curl", "--silent", "--max-time", "10", f"http://{target}")
        return kubernetes.kubectl("exec", "-n", "store", f"deployment/{source}", "-c", "app", "--", *curl, check=False)

    def is_denied(source, target):
        return re.search(r"exit code 5[256]$", call(source, target))  # It connects, and the connection is closed.

    def intend(action):
        intention = {"destination": {"name": "web"}, "sources": [{"name": "shop", "action": action}]}
        kubernetes.kubectl("apply", "-n", "store", "-f", "-", text=entry("ServiceIntentions", "web", intention))

    kubernetes.apply(manifests(f"-image={IMAGE}", "-servers=1", "-controllers=1"))
    rolled_out(kubernetes, "statefulset", "lictor-server", "lictor")
    rolled_out(kubernetes, "deployment", "lictor-controller", "lictor")
    kubernetes.kubectl("create", "namespace", "store")
    kubernetes.kubectl("label", "namespace", "store", "consul.hashicorp.com/connect-inject=true")
    for name in ("web", "shop"):
        kubernetes.kubectl("apply", "-n", "store", "-f", "-", text=APPLICATION.replace("NAME", name))
    for name in ("web", "shop"):
        rolled_out(kubernetes, "deployment", name, "store")
        kubernetes.until(lambda name=name: "Directory listing" in call(name, "127.0.0.1:8080"), f"{name} listens")

    intend("allow")
    kubernetes.until(lambda: "Directory listing" in call("shop", "web"), "shop calls web")
    assert "127.0.0.6 - -" in kubernetes.kubectl("logs", "-n", "store", "deployment/web", "-c", "app")
    assert is_denied("web", "shop")
    intend("deny")
    kubernetes.until(lambda: is_denied("shop", "web"), "shop is denied")
    for pod in kubernetes.get("pods", "--all-namespaces"):
        containers = (*pod["status"].get("initContainerStatuses", ()), *pod["status"]["containerStatuses"])
        assert all(container["containerID"].startswith("containerd://") for container in containers)
        assert [container["name"] for container in containers if container["restartCount"]] == [], kubernetes.logs()
