"""Documents with arbitrary content: translation reports problems, but never raises."""

import os
import random
from typing import Any

import pytest
import yaml

from mesh.documents.translation import TRANSLATORS, translate
from model.go.json import JsonError, parse_json
from tests.mesh.documents.gateway_api.samples import GATEWAY, route
from tests.mesh.documents.istio.policies import ALLOW
from tests.mesh.documents.istio.samples import CANARY, virtual_service
from tests.mesh.documents.smi_samples import GROUP
from tests.support.mutate import wrong_json
from tests.support.sampling import sample_size

SAMPLES: list[dict[str, Any]] = list(
    yaml.safe_load_all(
        "\n---\n".join(
            [
                CANARY,
                virtual_service(
                    "[{match: [{uri: {exact: /a}, headers: {x: {regex: b}}, queryParams: {q: {prefix: c}}}],"
                    "fault: {delay: {fixedDelay: 1s}}, mirror: {host: x}, retries: {attempts: 1, retryOn: 5xx},"
                    "route: [{destination: {host: b}, headers: {request: {set: {a: b}}}}]}]"
                ).replace("name: web", "name: other"),
                ALLOW,
                GROUP.removesuffix("---\n"),
                GATEWAY.removesuffix("---\n"),
                route(
                    "{name: edge, namespace: infra}",
                    "[{matches: [{path: {value: /a}}], filters: [{type: URLRewrite, urlRewrite: {path: "
                    "{type: ReplacePrefixMatch, replacePrefixMatch: /}}}], backendRefs: [{name: web, weight: 1}],"
                    "retry: {codes: [500]}, timeouts: {request: 1s}}]",
                ),
            ]
        )
    )
)


def test_no_value_anywhere_makes_a_translation_fail():
    seed = int(os.environ.get("LICTOR_FUZZ_SEED", "1"))
    made = 0
    for number in range(sample_size(int(os.environ.get("LICTOR_FUZZ_REQUESTS", "500")))):
        raw = wrong_json(random.Random(f"{seed}/{number}"), SAMPLES)
        try:
            documents = parse_json(raw)
        except JsonError:
            continue
        if isinstance(documents, list):
            made += bool(translate(documents).entries)
    assert made > sample_size(50)


@pytest.mark.parametrize("spec", [None, 7, "a", [], {}, [1], {"a": {"b": []}}])
def test_no_specification_makes_a_translation_fail(spec: Any):
    for group, kind in TRANSLATORS:
        document = {"apiVersion": f"{group}/v1", "kind": kind, "metadata": {"name": "a"}, "spec": spec}
        translate([document, {"Kind": kind, "Name": spec}, {"Kind": spec}])


def test_no_gateways_of_a_match_make_a_translation_fail():
    text = virtual_service("[{match: [{gateways: 7}], route: [{destination: {host: b}}]}]")
    (problem,) = translate([yaml.safe_load(text)]).problems
    assert (problem.field, problem.reason) == ("spec.http[0].match[0].gateways", "must be a list")
