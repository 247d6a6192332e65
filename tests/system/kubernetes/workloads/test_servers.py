"""Real servers, in the shapes that their Helm charts give them, work in the mesh as they do without it."""

import shlex

import pytest

from tests.system.kubernetes.workloads.namespace import MODES

pytestmark = [
    pytest.mark.xdist_group("workloads"),
    pytest.mark.timeout(1800),
    pytest.mark.parametrize("mode", MODES),
    pytest.mark.usefixtures("servers_image"),
]

GREETING = """
import socket, sys, time
start = time.monotonic()
with socket.create_connection((sys.argv[1], sys.argv[2]), timeout=60) as connection:
    print(b"MariaDB" in connection.recv(100), round((time.monotonic() - start) * 1000))
"""
PUBLISH_AND_CONSUME = """
import pika, sys
first, second = (pika.BlockingConnection(pika.ConnectionParameters(host)).channel() for host in sys.argv[1:])
queue = first.queue_declare("").method.queue
first.confirm_delivery()
for number in range(10):
    first.basic_publish("", queue, str(number))
print(*(second.basic_get(queue, auto_ack=True)[2].decode() for _ in range(10)), sep="")
"""


def start(namespace, workload, pods):
    namespace.apply(workload)
    namespace.add_client(image="servers:test")
    namespace.expect_ready(pods + 1)


def run_python(namespace, program, arguments):
    return namespace.run("client", f"timeout 90 python3 -c {shlex.quote(program)} {arguments}")


def test_postgresql_streams_to_its_replica_and_asks_for_a_password(namespace):
    def query(role, text, password="secret"):
        psql = f"PGPASSWORD={password} timeout 30 psql --host=postgresql-{role} --username=postgres -wqAt"
        return namespace.run("client", f'{psql} --command="{text}"')

    start(namespace, "postgresql", 2)
    namespace.expect(lambda: query("primary", "SELECT state FROM pg_stat_replication"), "streaming")
    assert query("primary", "CREATE TABLE numbers AS SELECT generate_series(1, 100000)") == ""
    namespace.expect(lambda: query("read", "SELECT count(*), pg_is_in_recovery() FROM numbers"), "100000|t")
    assert "no password supplied" in query("primary", "SELECT 1", password="")
    namespace.expect_counted("postgresql-primary", 5)
    namespace.expect_counted("postgresql-read", 1)


def test_mariadb_greets_a_client_that_sends_nothing(namespace):
    def query(host, port):
        return namespace.run("client", f"timeout 30 mariadb -h {host} -P {port} -u shop -psecret -sNe 'SELECT 6 * 7'")

    start(namespace, "mariadb", 1)
    address = namespace.find_address("mariadb")
    for target in (("mariadb", 3306), ("mariadb-extra", 13306), (address, 3306), (address, 13306)):
        namespace.expect(lambda target=target: query(*target), "42")
        greetings = [run_python(namespace, GREETING, "{} {}".format(*target)).split() for _ in range(3)]
        assert [greeting[0] for greeting in greetings] == ["True"] * 3, greetings
        print(f"{target}: greeted after", *(greeting[1] for greeting in greetings), "ms")
    namespace.expect_counted("mariadb", 16)


def test_three_members_of_etcd_elect_a_leader_and_replicate(namespace):
    def etcdctl(host, words):
        return namespace.run("client", f"etcdctl --endpoints={host}:2379 --command-timeout=20s {words}")

    start(namespace, "etcd", 3)
    namespace.expect(lambda: etcdctl("etcd", "put key value"), "OK")
    for number in range(3):
        assert etcdctl(f"etcd-{number}.etcd-headless", "get key --print-value-only") == "value"
    assert etcdctl("etcd", "endpoint health --cluster").count("is healthy") == 3
    namespace.expect_counted("etcd", 8)


def test_rabbitmq_delivers_through_another_member(namespace):
    start(namespace, "rabbitmq", 2)
    for hosts in ("rabbitmq-0.rabbitmq-headless rabbitmq-1.rabbitmq-headless", "rabbitmq rabbitmq"):
        assert run_python(namespace, PUBLISH_AND_CONSUME, hosts) == "0123456789"
    nodes = namespace.run("rabbitmq-0", "/usr/lib/rabbitmq/bin/rabbitmqctl eval 'rabbit_nodes:all_running().'")
    assert nodes.count("'rabbit@rabbitmq-") == 2, nodes
    namespace.expect_counted("rabbitmq", 4)
