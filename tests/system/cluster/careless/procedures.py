"""The procedures of the manual. Each may be given a cluster in which one host is switched off."""

import re
import shutil
import time

from tests.system.cluster.careless.cluster import PATIENCE, PREVIOUS, run


def pick_host(cluster):
    """Return a running host without proxies; a server only if the others are running."""
    hosts = [cluster.idle, cluster.outside, *(cluster.servers * (cluster.asleep not in cluster.servers))]
    return cluster.random.choice([host for host in hosts if host is not cluster.asleep])


def replace(cluster):
    """A host gets an empty disk, with or without a goodbye, its removal, and another address."""
    host, chance = pick_host(cluster), cluster.random.random
    is_orderly, is_moved = chance() < 0.5, chance() < 0.5
    print(f"    {host.name}: orderly={is_orderly} moved={is_moved}")
    if is_orderly:
        run(host, "lictor leave")
    host.reinstall()
    if is_moved:
        cluster.move(host)
    server = cluster.pick_server(host)
    server.until(f"lictor members -status=alive | grep -c '^{host.name} '", "0", PATIENCE)
    server.until(f"lictor cluster remove {host.name} && echo removed now", "removed now", PATIENCE)
    cluster.type(host, cluster.compose_join(host))


def clone(cluster):
    """The image of a running host is started on the spare one, joins as a new host, and is removed again."""
    host, spare = pick_host(cluster), cluster.spare
    print(f"    {host.name}")
    shutil.copytree(
        host.home, spare.home, dirs_exist_ok=True, ignore_dangling_symlinks=True, copy_function=copy_if_present
    )
    for file in spare.home.glob(".config/lictor/agent.d/*.hcl"):
        file.write_text(file.read_text().replace(str(host.home), str(spare.home)))
    assert run(spare, "lictor cluster start")[0] != 0
    cluster.type(spare, cluster.compose_join(cluster.idle, cluster.pick_server()))
    spare.reinstall()
    cluster.pick_server().until("lictor cluster remove spare && echo removed now", "removed now", PATIENCE)


def copy_if_present(source, target):
    try:
        shutil.copy2(source, target)
    except FileNotFoundError:
        print(f"    {source} has gone meanwhile")


def move(cluster):
    """A host gets another address, which another one may have had."""
    host = pick_host(cluster)
    print(f"    {host.name}")
    if cluster.random.random() < 0.5:
        run(host, "lictor cluster stop")
    host.power_off()
    cluster.move(host)
    cluster.follow_advice(host)


def rotate_gossip_key(cluster):
    server = cluster.pick_server()
    [old] = set(re.findall(r"\S{43}=", cluster.type(server, "lictor keyring -list")))
    new = server.type("lictor keygen").strip()
    for step in (f"-install={new}", f"-use={new}", f"-remove={old}"):
        cluster.type(server, f"lictor keyring {step}")


def rotate_root(cluster):
    cluster.type(cluster.pick_server(), "lictor connect ca rotate -revoke")


def rehearse(cluster):
    """A snapshot that allows the intruder is restored on the spare host, at the address of one that is off."""
    spare, asleep, own = cluster.spare, cluster.asleep, cluster.addresses[cluster.spare]
    if asleep is not None:
        address = cluster.addresses[asleep]
        cluster.set_address(asleep, "192.0.2.1")
        cluster.set_address(spare, address)
    name = (asleep or cluster.pick_server()).name
    cluster.type(spare, f"lictor cluster init -node={name} -restore={cluster.permissive_snapshot}")
    assert spare.type("lictor intention check intruder api").strip() == "Allowed"
    client = cluster.random.choice([cluster.caller, cluster.callee])
    cluster.type(client, "lictor cluster stop"), cluster.type(client, "lictor cluster start")
    time.sleep(35)  # Gossip tries a failed member's address every 30 seconds.
    assert spare.type("lictor kv get -keys load/").strip() == ""
    spare.reinstall()
    if asleep is not None:
        cluster.set_address(spare, own)
        cluster.set_address(asleep, address)


def restore(cluster):
    began = time.monotonic()
    snapshot = cluster.save()
    time.sleep(2)
    cluster.type(cluster.pick_server(), f"lictor snapshot restore {snapshot}")
    time.sleep(2)  # An interrupted one may still take effect.
    cluster.traffic.excused.append((began, time.monotonic()))


def rebuild(cluster):
    """All servers are lost."""
    began = time.monotonic()
    snapshot = cluster.save()
    for server in cluster.servers:
        server.reinstall()
        if cluster.random.random() < 0.5:
            cluster.move(server)
    cluster.traffic.excused.append((began, time.monotonic()))
    if cluster.asleep in cluster.servers:
        cluster.asleep = None
    first = cluster.random.choice(cluster.servers)
    cluster.type(first, f"lictor cluster init -restore={snapshot}")
    promotes_first = cluster.random.random() < 0.5
    if promotes_first:
        cluster.type(first, "lictor cluster promote")
    for server in cluster.servers:
        if server is not first:
            cluster.type(server, cluster.compose_join(server, first, "-replace"))
    cluster.type(first, "lictor cluster promote")


def change_release(cluster, commit, hosts):
    for host in hosts:
        if host is not cluster.asleep:
            cluster.type(host, "lictor cluster stop")
        host.install(commit)
        if host is not cluster.asleep:
            cluster.type(host, "lictor cluster start")
            if host in cluster.servers:
                cluster.wait_for_voters()


def upgrade(cluster):
    change_release(
        cluster, "", [*cluster.random.sample(cluster.servers, 3), *cluster.random.sample(cluster.clients, 4)]
    )


def go_back(cluster):
    """Return to the previous release in place, and upgrade again."""
    cluster.type(cluster.pick_server(), "lictor upgrade check -back")
    change_release(
        cluster, PREVIOUS, [*cluster.random.sample(cluster.clients, 4), *cluster.random.sample(cluster.servers, 3)]
    )
    cluster.verify()
    upgrade(cluster)


PROCEDURES = (replace, clone, move, rotate_gossip_key, rotate_root, rehearse, restore, rebuild, go_back)
NEED_ALL_SERVERS = (go_back,)
