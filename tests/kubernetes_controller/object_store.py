"""An API server that only stores objects by their paths."""

import copy

from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.secrets import decode_secret, encode_secret

SECRETS = "/api/v1/namespaces/lictor/secrets"


class ObjectStore:
    find = KubernetesApi.find

    def __init__(self):
        self.objects, self.forbidden, self.writes = {}, set(), 0

    def put_secret(self, name, data):
        self.objects[f"{SECRETS}/{name}"] = {"metadata": {"name": name}, "data": encode_secret(data)}

    def read_secret(self, name):
        return decode_secret(self.objects.get(f"{SECRETS}/{name}", {}))

    async def get(self, path):
        if path in self.forbidden or path not in self.objects:
            raise KubernetesError(403 if path in self.forbidden else 404, "", path)
        return copy.deepcopy(self.objects[path])

    async def list_all(self, path, **options):
        return [item for key, item in self.objects.items() if key.startswith(f"{path}/")]

    async def apply(self, path, body):
        self.writes += 1
        self.objects[path] = {**self.objects.get(path, {}), **body}
        return await self.get(path)

    replace = apply

    async def merge(self, path, body):
        if "data" in body:
            body = {**body, "data": {**self.objects.get(path, {}).get("data", {}), **body["data"]}}
        return await self.apply(path, body)
