"""One installation goes through what a platform team does to it, while allowed and denied calls are counted.

The tests are the steps of one story, and run in this order; `-s` shows the counts.
"""

import subprocess

import pytest

from tests.support.kubernetes.images import make_small_images, write_archive
from tests.support.kubernetes.real_node import RealCluster, need_real_node
from tests.support.process import LICTOR
from tests.support.tools import need_program
from tests.system.kubernetes.life.story import EARLIER_IMAGE, NEW_VALUES, VALUES, Story
from tests.system.kubernetes.life.traffic import MODES
from tests.system.upgrade.releases import checkout, program

pytestmark = [pytest.mark.xdist_group("life"), pytest.mark.timeout(1500)]

SERVERS = ["lictor-server-0", "lictor-server-1", "lictor-server-2"]
SNAPSHOTS = "lictor-snapshots-0"


@pytest.fixture(scope="module")
def story(tmp_path_factory):
    need_real_node()
    need_program("helm")
    folder, earlier = tmp_path_factory.mktemp("life"), checkout("5e77d02")
    images = make_small_images(tmp_path_factory.mktemp("earlier"), earlier, EARLIER_IMAGE) | make_small_images(folder)
    archive = write_archive(folder / "images.tar", images)
    with RealCluster(folder, archive) as kubernetes:
        archive.unlink()
        story = Story(kubernetes, program(earlier))
        story.begin()
        yield story


def upgrade(story, *words, **options):
    return story.kubernetes.helm("upgrade", "lictor", story.chart, *NEW_VALUES, *words, **options)


def delete_volumes(story, servers):
    story.kubernetes.kubectl("delete", "pvc", "-n", "lictor", "--wait=false", *(f"data-{name}" for name in servers))
    story.kubernetes.kubectl("delete", "pod", "-n", "lictor", *servers)


def test_an_upgrade_from_0_8_loses_nothing(story):
    claims = story.list_claims()
    assert "Upgrade first" in upgrade(story, "--set=server.replicas=1", check=False)
    with story.step("upgrade"):
        upgrade(story)
        story.wait_for_lictor()
        for namespace in MODES:  # The proxies of 0.8 never log in again.
            story.kubernetes.kubectl("rollout", "restart", "deployment", "-n", namespace)
        story.wait_for_workloads()
    story.expect_key()
    assert story.list_claims() == claims
    assert not any("ownerReferences" in claim["metadata"] for claim in story.kubernetes.get("pvc", "-n", "lictor"))
    read = "config", "read", "-kind=http-route", f"-name={story.lictor('config', 'list', '-kind=http-route').strip()}"
    story.kubernetes.until(lambda: "X-Forwarded-For" in story.lictor(*read), "0.9 has translated the Ingress again")


def test_the_way_back_to_0_8_is_an_upgrade_to_its_chart(story):
    with story.step("back to 0.8, and forth"):
        assert "Error" in story.kubernetes.helm("rollback", "lictor", "1", check=False)
        story.kubernetes.helm("upgrade", "lictor", story.earlier_chart, VALUES, f"--set=global.image={EARLIER_IMAGE}")
        story.wait_for_lictor()
        story.expect_key()
        upgrade(story)
        story.wait_for_lictor()
    story.expect_key()


@pytest.mark.parametrize("namespace", MODES)
def test_services_steer_calls_as_without_a_mesh(story, namespace):
    story.traffic.expect_steering(namespace)


def test_a_copy_of_a_pod_gets_a_proxy_of_its_own(story):
    kubernetes, where = story.kubernetes, ("-n", "sidecars")
    original = kubernetes.get("pods", "-l", "app=web", *where)[0]["metadata"]["name"]
    debugger = "--profile=general", "--copy-to=copy", "--image=python:3.11", "--image-pull-policy=Never", "-c", "debug"
    kubernetes.kubectl("debug", original, *where, *debugger, "--", "sleep", "100")
    call = "exec", "copy", *where, "-c", "debug", "--", "curl", "-s", "-m5", "-w%{http_code}", "-o/dev/null"
    kubernetes.until(lambda: kubernetes.kubectl(*call, "http://web/admin") == "403", "the copy is in the mesh")
    kubernetes.kubectl("delete", "pod", "copy", *where, "--grace-period=1")


def test_a_forced_upgrade_and_a_new_stateful_set_lose_nothing(story):
    claims = story.list_claims()
    with story.step("--force"):
        story.kubernetes.kubectl("delete", "statefulset", "lictor-server", "-n", "lictor", "--cascade=foreground")
        upgrade(story, "--force")
        story.wait_for_lictor()
        run = "run", "new", "--image=python:3.11", "--dry-run=server", "-o=json", "-n", "sidecars"
        story.kubernetes.until(lambda: "lictor-proxy" in story.kubernetes.kubectl(*run), "Pods are admitted")
    story.expect_key()
    assert story.list_claims() == claims


def test_fewer_servers_and_a_rollback_keep_the_quorum(story):
    with story.step("one server, and a rollback"):
        upgrade(story, "--set=server.replicas=1,server.extraConfig.log_level=debug")  # The one restarts, too.
        story.wait_for_lictor()
        assert story.list_voters() == SERVERS[:1]
        story.expect_key()
        story.kubernetes.helm("rollback", "lictor")
        story.wait_for_lictor()
        assert story.list_voters() == SERVERS


def test_a_drain_takes_nothing_down(story):
    kubernetes = story.kubernetes
    gateways = kubernetes.get("pods", "-n", "lictor", "-l", "app.kubernetes.io/component=gateway")
    node = max(pod["spec"]["nodeName"] for pod in gateways)
    assert len(gateways) == 2 and node != "n1"
    with story.step("drain"):
        kubernetes.kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data")
        story.wait_for_workloads()
        kubernetes.kubectl("uncordon", node)
        story.wait_for_lictor()


def test_a_node_loses_its_power(story):
    with story.step("a node without power", may_fail_calls=True):
        story.kubernetes.switch_off("n2")
        story.kubernetes.until(lambda: "NotReady" in story.kubernetes.kubectl("get", "node", "n2"), "it is noticed")
        story.traffic.expect_changes_to_arrive()
        story.kubernetes.switch_on("n2")
        story.wait_for_lictor()
        story.wait_for_workloads()
    story.expect_key()


def test_after_a_lost_volume_ready_means_that_the_next_server_may_go(story):
    with story.step("a lost volume"):
        delete_volumes(story, SERVERS[2:])
        story.wait_for_lictor()
        assert story.list_voters() == SERVERS
        story.kubernetes.kubectl("delete", "pod", "-n", "lictor", SERVERS[1])
        story.lictor("kv", "put", "written", "by two servers")
        story.wait_for_lictor()
    story.expect_key()


def test_the_mesh_heals_after_the_loss_of_all_volumes(story):
    story.deny_by_hand()
    story.lictor("snapshot", "agent", "-interval=0", "-retain=0", pod=SNAPSHOTS)
    story.deny_later_path()
    workloads = story.list_workloads()
    with story.step("all volumes"):
        delete_volumes(story, SERVERS)
        story.wait_for_lictor()
    assert "story" not in story.lictor("kv", "get", "-keys")
    assert story.list_workloads() == workloads


def test_a_restore_brings_back_the_keys_but_no_right_that_was_taken_away(story):
    kubernetes, workloads = story.kubernetes, story.list_workloads()
    names = kubernetes.kubectl("exec", "-n", "lictor", SNAPSHOTS, "--", "ls").split()
    assert len(names) >= 2, "the schedule has saved one, too"
    with story.step("restore"):
        story.lictor("snapshot", "restore", max(names), pod=SNAPSHOTS)
        story.wait_for_proxies()
    story.expect_key()
    assert story.list_workloads() == workloads
    addresses = [kubernetes.get("pod", name, "-n", "lictor")["status"]["podIP"] for name in SERVERS]
    kubernetes.until(lambda: set(addresses) <= set(story.lictor("catalog", "nodes").split()), "the servers are listed")
    story.traffic.deny("later", "/nothing")
    story.traffic.wait_for_calls("/later")
    story.denied_paths.remove("/later")
    story.lictor("snapshot", "save", "/tmp/open.snap")
    story.deny_later_path()
    with story.step("restore of a state in which the Pods' tokens are valid"):
        story.lictor("snapshot", "restore", "/tmp/open.snap")
        story.wait_for_proxies()


def test_a_deleted_secret_is_restored_from_a_volume(story):
    with story.step("a deleted Secret"):
        story.kubernetes.kubectl("delete", "secret", "lictor", "-n", "lictor")
        story.kubernetes.kubectl("delete", "pod", "-n", "lictor", SERVERS[1])
        story.wait_for_lictor()


def test_a_running_controller_restores_its_secret(story):
    kubernetes = story.kubernetes
    with story.step("the controller's Secret"):
        kubernetes.kubectl("delete", "secret", "lictor-controller", "-n", "lictor")
        kubernetes.until(lambda: kubernetes.get("secret", "lictor-controller", "-n", "lictor")["data"], "it is back")


def test_a_new_installation_continues_after_an_uninstall(story):
    kubernetes = story.kubernetes
    with story.step("uninstall and install", may_fail_calls=True):
        kubernetes.helm("uninstall", "lictor")
        kubernetes.until(lambda: not kubernetes.get("pods", "-n", "lictor"), "its Pods are gone")
        kubernetes.helm("install", "lictor", story.chart, *NEW_VALUES)
        story.wait_for_lictor()
    story.expect_key()


def test_only_a_purge_deletes_the_data(story):
    kubernetes = story.kubernetes

    def purge(*flags):
        with kubernetes.inside():
            command = [LICTOR, "kubernetes", "purge", f"-kubeconfig={kubernetes.kubeconfig}", *flags]
            return subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)

    assert "uninstall lictor first" in purge("-yes").stderr
    kubernetes.helm("uninstall", "lictor", "--wait")
    asked = purge()
    assert asked.returncode == 1 and "serviceintentions.consul.hashicorp.com, and its 1 document" in asked.stdout
    assert len(story.list_claims()) == 3
    assert purge("-yes").returncode == 0
    left = "crd,pvc,secret,configmap", "-A", "-l", "app.kubernetes.io/name=lictor"
    kubernetes.until(lambda: not kubernetes.get(*left), "nothing is left")
