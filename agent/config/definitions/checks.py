"""Definitions of checks: their kind, validation, and fields for the catalog. Pure."""

from model.go.durations import SECOND, format_duration
from model.structs.catalog import CheckType

MIN_INTERVAL = 1 * SECOND
"""The minimum interval: shorter ones are raised to it."""


def check_kind(check: CheckType) -> str:
    """Return a check's type as in the catalog; "" without a type."""
    kinds = (
        ("ttl", check.ttl > 0),
        ("http", check.http),
        ("tcp", check.tcp),
        ("udp", check.udp),
        ("grpc", check.grpc),
        ("docker", check.docker_container_id and check.script_args),
        ("os_service", check.os_service),
        ("script", check.script_args),
        ("h2ping", check.h2ping),
        ("alias", is_alias(check)),
    )
    return next((kind for kind, value in kinds if value), "")


def is_alias(check: CheckType) -> bool:
    """Return whether a check mirrors another service or node."""
    return bool(check.alias_node or check.alias_service)


def validate_definition(check: CheckType) -> str:
    """Return why a definition is invalid; "" if it is valid."""
    is_active = bool(
        check.script_args or check.http or check.tcp or check.udp or check.grpc or check.h2ping or check.os_service
    )
    if check.interval > 0 and check.ttl > 0:
        return "Interval and TTL cannot both be specified"
    if is_active and check.interval <= 0:
        return "Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks"
    if is_active and is_alias(check):
        return "Interval cannot be set for Alias checks"
    if is_alias(check) and check.ttl > 0:
        return "TTL must be not be set for Alias checks"
    if not is_active and not is_alias(check) and check.ttl <= 0:
        return "TTL must be > 0 for TTL checks"
    if check.output_max_size < 0:
        return "MaxOutputMaxSize must be positive"
    if check.failures_before_warning and check.failures_before_warning > check.failures_before_critical:
        return "FailuresBeforeWarning can't be higher than FailuresBeforeCritical"
    return ""


def format_interval(check: CheckType, is_standalone: bool) -> tuple[str, str]:
    """Format interval and timeout for the catalog; `is_standalone` marks a check defined outside a service."""
    if is_standalone:
        return format_duration(check.interval), format_duration(check.timeout)
    interval = format_duration(check.interval) if check.interval else ""
    return interval, format_duration(check.timeout) if check.timeout else ""
