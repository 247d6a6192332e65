"""Finds EC2 instances by tag, and ECS tasks by cluster and family."""

import json
import time
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlencode
from xml.etree import ElementTree

from http_client.clouds.api_requests import check_endpoint, send_request
from http_client.clouds.aws_account import (
    FORM,
    fetch_instance_metadata,
    find_credentials,
    find_region,
    validate_credentials,
)
from http_client.clouds.errors import CloudError
from model.aws.regions import is_region, region_domain
from model.aws.signature import Credentials, CredentialScope, sign_request

ADDRESSES = {
    "private_v4": "privateIpAddress",
    "public_v4": "ipAddress",
    "public_v6": "networkInterfaceSet/item/ipv6AddressesSet/item/ipv6Address",
}
MAX_PAGES = 100
_ECS = "AmazonEC2ContainerServiceV20141113"


class _AwsClient:
    """A client of one AWS service; signs its requests."""

    def __init__(self, settings: Mapping[str, str], env: Mapping[str, str], service: str) -> None:
        region = settings.get("region") or find_region(env) or _instance_region(env)
        if not is_region(region):
            raise CloudError(f"invalid AWS region {region!r}")
        domain = region_domain(region)
        self._url = check_endpoint("AWS", settings.get("endpoint") or f"{service}.{region}.{domain}") + "/"
        self._scope = CredentialScope(service, region)
        self._credentials: Credentials = (
            validate_credentials(
                settings["access_key_id"], settings.get("secret_access_key"), settings.get("session_token")
            )
            if settings.get("access_key_id")
            else find_credentials(env, f"https://sts.{region}.{domain}/")
        )

    def send(self, headers: dict[str, str], body: str) -> bytes:
        """Send a signed request; returns the response's body. Raises CloudError."""
        timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        raw = body.encode()
        return send_request(
            self._url, sign_request(self._credentials, self._scope, "POST", self._url, headers, raw, timestamp), raw
        )


def find(settings: Mapping[str, str], env: Mapping[str, str]) -> list[str]:
    """Return the addresses of running instances or tasks. Raises CloudError."""
    kind = settings.get("addr_type") or "private_v4"
    if kind not in ADDRESSES:
        raise CloudError(f"addr_type: {kind!r} must be one of {', '.join(ADDRESSES)}")
    service = settings.get("service") or "ec2"
    if service == "ecs":
        return list(_find_tasks(_AwsClient(settings, env, "ecs"), settings))
    if service != "ec2":
        raise CloudError(f"service: {service!r} must be ec2 or ecs")
    if not (settings.get("tag_key") and settings.get("tag_value")):
        raise CloudError("tag_key and tag_value are required")
    return list(_find_instances(_AwsClient(settings, env, "ec2"), settings, ADDRESSES[kind]))


def _instance_region(env: Mapping[str, str]) -> str:
    try:
        return fetch_instance_metadata(env, "placement/region").strip()
    except ValueError:
        return ""


def _find_instances(ec2: _AwsClient, settings: Mapping[str, str], address_path: str) -> Iterator[str]:
    page = ""
    for _ in range(MAX_PAGES):
        fields = {
            "Action": "DescribeInstances",
            "Version": "2016-11-15",
            "MaxResults": "1000",  # AWS throttles unpaginated calls first.
            "Filter.1.Name": f"tag:{settings['tag_key']}",
            "Filter.1.Value.1": settings["tag_value"],
            "Filter.2.Name": "instance-state-name",
            "Filter.2.Value.1": "running",
            **({"NextToken": page} if page else {}),
        }
        try:
            response = ElementTree.fromstring(ec2.send({"Content-Type": f"{FORM}; charset=utf-8"}, urlencode(fields)))
        except ElementTree.ParseError:
            raise CloudError("EC2's response is not XML") from None
        for element in response.iter():
            element.tag = element.tag.rpartition("}")[2]
        for instance in response.iterfind("reservationSet/item/instancesSet/item"):
            if address := instance.findtext(address_path):
                yield address
        page = response.findtext("nextToken") or ""
        if not page:
            return


def _find_tasks(ecs: _AwsClient, settings: Mapping[str, str]) -> Iterator[str]:
    given_cluster = settings.get("ecs_cluster")
    for cluster in [given_cluster] if given_cluster else list(_list_pages(ecs, "ListClusters", {}, "clusterArns")):
        family = {"family": settings["ecs_family"]} if settings.get("ecs_family") else {}
        query = {"cluster": cluster, "desiredStatus": "RUNNING", **family}
        tasks = list(_list_pages(ecs, "ListTasks", query, "taskArns"))
        for offset in range(0, len(tasks), 100):
            described = _call_ecs(ecs, "DescribeTasks", {"cluster": cluster, "tasks": tasks[offset : offset + 100]})
            for task in _filter_objects(described.get("tasks")):
                if settings.get("tag_key") and not _has_tag(task, settings):
                    continue
                for attachment in _filter_objects(task.get("attachments")):
                    for detail in _filter_objects(attachment.get("details")):
                        if detail.get("name") == "privateIPv4Address" and detail.get("value"):
                            yield str(detail["value"])


def _has_tag(task: dict[str, Any], settings: Mapping[str, str]) -> bool:
    expected = settings["tag_key"], settings.get("tag_value", "")
    return any((tag.get("key"), tag.get("value")) == expected for tag in _filter_objects(task.get("tags")))


def _list_pages(ecs: _AwsClient, action: str, query: dict[str, Any], name: str) -> Iterator[str]:
    for _ in range(MAX_PAGES):
        response = _call_ecs(ecs, action, query)
        yield from (str(item) for item in response.get(name) or ())
        if not response.get("nextToken"):
            return
        query = {**query, "nextToken": response["nextToken"]}


def _call_ecs(ecs: _AwsClient, action: str, query: dict[str, Any]) -> dict[str, Any]:
    if action == "DescribeTasks":
        query = {**query, "include": ["TAGS"]}
    headers = {"Content-Type": "application/x-amz-json-1.1", "X-Amz-Target": f"{_ECS}.{action}"}
    try:
        response = json.loads(ecs.send(headers, json.dumps(query)))
    except (ValueError, RecursionError):
        response = None
    if not isinstance(response, dict):
        raise CloudError("ECS's response is not a JSON object")
    return response


def _filter_objects(value: Any) -> list[dict[str, Any]]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []
