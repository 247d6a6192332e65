"""Plans and ports depend on the present objects alone, and a change touches only what it affects."""

import random
import zlib
from collections import Counter

import msgspec
import pytest

from kubernetes_controller.client.objects import Service
from kubernetes_controller.on_demand import plan_index
from kubernetes_controller.on_demand.plan_index import PlanIndex
from kubernetes_controller.on_demand.plans import IDLE_AFTER, Deployment, SleepError, is_on_demand, parse_plan


class Objects:
    """Services and Deployments, and the plans that an index has reported for them."""

    def __init__(self):
        self.index, self.services, self.deployments, self.plans = PlanIndex(), {}, {}, {}

    def set_service(self, key, selector=None, idle_after=""):
        about = {"namespace": key[0], "name": key[1], "annotations": {IDLE_AFTER: idle_after} if idle_after else {}}
        before, after = self.services.pop(key, None), None
        if selector is not None:
            spec = {"selector": selector, "clusterIP": "10.96.0.5"}
            after = self.services[key] = msgspec.convert({"metadata": about, "spec": spec}, Service)
        self.index.service_changed(before, after)

    def set_deployment(self, key, labels=None, age=0):
        about = {"namespace": key[0], "name": key[1], "uid": f"{key}{age}", "creationTimestamp": f"{999 - age}"}
        before, after = self.deployments.pop(key, None), None
        if labels is not None:
            spec = {"template": {"metadata": {"labels": labels}}}
            after = self.deployments[key] = msgspec.convert({"metadata": about, "spec": spec}, Deployment)
        self.index.deployment_changed(before, after)

    def update(self):
        while self.index.outdated:
            self.index.update(key := self.index.outdated.pop(), self.deployments.get(key))
        changes = self.index.take_changes()
        self.plans = {key: plan for key, plan in (self.plans | changes).items() if plan}
        return set(changes)

    def plan_from_scratch(self):
        """Return the plans, and the Services with a problem. Controllers of release 0.7 choose these ports."""
        valid, problems, plans, counts = {}, [], {}, Counter()
        for key, service in sorted(self.services.items()):
            try:
                valid |= {key: parse_plan(service)} if is_on_demand(service) else {}
            except SleepError:
                problems.append(key)
        unused, ports = set(valid), plan_index.PORTS
        for item in sorted(self.deployments.values(), key=lambda d: (d.metadata.creation_timestamp, d.metadata.uid)):
            namespace, labels = item.metadata.namespace, item.spec.template.metadata.labels.items()
            if keys := [
                key for key in valid if key[0] == namespace and self.services[key].spec.selector.items() <= labels
            ]:
                unused -= set(keys)
                plan, position = (
                    max(map(valid.get, keys), key=lambda p: p.idle_after),
                    zlib.crc32(item.metadata.uid.encode()),
                )
                counts[namespace] += 1
                if counts[namespace] > plan_index.MAX_PLANS or len(plans) >= 5 * plan_index.MAX_PLANS:
                    problems.append(plan.service.key)
                    continue
                while ports[position % len(ports)] in {other.port for other in plans.values()}:
                    position += 1
                plans[item.metadata.key] = plan._replace(port=ports[position % len(ports)])
        return plans, sorted([*problems, *unused])


@pytest.mark.parametrize(("namespaces", "max_plans"), [(1, 2), (3, 4), (9, 2)])
def test_random_changes_give_the_plans_of_a_new_start(namespaces, max_plans, monkeypatch):
    monkeypatch.setattr(plan_index, "MAX_PLANS", max_plans)
    monkeypatch.setattr(plan_index, "PORTS", range(100, 101 + 5 * max_plans))
    rng, objects, sizes = random.Random(namespaces), Objects(), set()
    for _ in range(1500):
        namespace = f"n{rng.randrange(namespaces)}"
        labels = {name: rng.choice("xxy") for name in "ab" if rng.random() < 0.7} if rng.random() < 0.8 else None
        if rng.random() < 0.4:
            objects.set_service((namespace, rng.choice("stu")), labels, rng.choice(["", "1m", "1m", "2m", "bad"]))
        else:
            objects.set_deployment((namespace, rng.choice("defghi")), labels, rng.randrange(5))
        if rng.random() < 0.5:
            objects.update()
            problems = sorted(service.key for service, _ in objects.index.list_problems())
            assert (objects.plans, problems) == objects.plan_from_scratch()
            sizes.add(len(objects.plans))
    assert max(sizes) == max_plans * min(namespaces, 5)


@pytest.mark.parametrize("size", [30, 300])
def test_a_change_touches_only_its_deployments(size):
    objects = Objects()
    for name in map(str, range(size)):
        objects.set_deployment(("shop", name), {"app": name, "team": "a"})
        objects.set_service(("shop", name), {"team": "a", "app": name}, "1m")
    assert len(objects.update()) == size
    objects.set_service(("shop", "7"), {"team": "a", "app": "7"}, "2m")
    objects.set_deployment(("shop", "other"), {"app": "other"})
    objects.set_deployment(("shop", "8"))
    assert objects.update() == {("shop", "7"), ("shop", "other"), ("shop", "8")}
