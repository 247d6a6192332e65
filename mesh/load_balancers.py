"""Validates the settings of a load balancer, in a resolver or an extension. The error texts are Consul's."""

from mesh.headers import line_problem
from mesh.ranges import count_problem
from model.errors import RpcError
from model.structs import routing

_BALANCING = frozenset(("", "random", "round_robin", "least_request", "ring_hash", "maglev"))
HASHING = frozenset(("ring_hash", "maglev"))
MAX_RING_SIZE = 8 << 20
"""Envoy's maximum hash ring size; it rejects a service whose bounds exceed this."""
_HASH_FIELDS = frozenset(("header", "cookie", "query_parameter"))


def check_balancer(balancer: routing.LoadBalancer) -> None:
    """Raise RpcError for an invalid load balancer."""
    policy = balancer.policy
    if policy not in _BALANCING:
        raise RpcError(f'Bad LoadBalancer policy: "{policy}" is not supported')
    for field, value, required_policy in (
        ("RingHashConfig", balancer.ring_hash_config, "ring_hash"),
        ("LeastRequestConfig", balancer.least_request_config, "least_request"),
    ):
        if value is not None and policy != required_policy:
            raise RpcError(
                f'Bad LoadBalancer configuration. {field} specified for incompatible load balancing policy "{policy}"'
            )
    ring = balancer.ring_hash_config
    if ring is not None:
        minimum, maximum = ring.minimum_ring_size, ring.maximum_ring_size or MAX_RING_SIZE
        if not 0 <= minimum <= maximum <= MAX_RING_SIZE:
            raise RpcError(
                f"Bad LoadBalancer configuration. RingHashConfig has a MinimumRingSize of {minimum} and a "
                f"MaximumRingSize of {maximum}: the first must not be above the second, and the second not above "
                f"{MAX_RING_SIZE}"
            )
    least_request = balancer.least_request_config
    if least_request is not None and least_request.choice_count < 0:
        raise RpcError("Bad LoadBalancer configuration. LeastRequestConfig has a negative ChoiceCount")
    if least_request is not None and (problem := count_problem({"ChoiceCount": least_request.choice_count})):
        raise RpcError(f"Bad LoadBalancer configuration. LeastRequestConfig, {problem}")
    if balancer.hash_policies and policy not in HASHING:
        raise RpcError(f'Bad LoadBalancer configuration: HashPolicies specified for non-hash-based Policy: "{policy}"')
    for number, hash_policy in enumerate(balancer.hash_policies or ()):
        problem = _hash_policy_problem(hash_policy)
        if problem:
            raise RpcError(f"Bad LoadBalancer HashPolicy[{number}]: {problem}")


def _hash_policy_problem(policy: routing.HashPolicy) -> str:
    cookie = policy.cookie_config
    if policy.field and policy.field not in _HASH_FIELDS:
        return f'"{policy.field}" is not a supported field'
    if policy.source_ip and policy.field:
        return f'A single hash policy cannot hash both a source address and a "{policy.field}"'
    if policy.field and not policy.field_value:
        return f'Field "{policy.field}" was specified without a FieldValue'
    if policy.field_value and not policy.field:
        return "FieldValue requires a Field to apply to"
    if cookie is not None and policy.field != "cookie":
        return f'cookie_config provided for "{policy.field}"'
    if cookie is not None and cookie.session and cookie.ttl:
        return "a session cookie cannot have an associated TTL"
    if cookie is not None and cookie.ttl < 0:
        return "the TTL of a cookie cannot be negative"
    return line_problem("FieldValue", policy.field_value)
