"""AWS regions and the domains of their partitions.

Source: `partitions.json` of AWS's tools.
"""

import re

REGION = r"[a-z]{2,5}(?:-[a-z]+)+-\d{1,2}"
"""The form of a region's name: `eu-west-1`, `us-gov-west-1`, `eusc-de-east-1`."""
_DOMAINS = {
    "cn-": "amazonaws.com.cn",
    "eusc-": "amazonaws.eu",
    "us-iso-": "c2s.ic.gov",
    "us-isob-": "sc2s.sgov.gov",
    "us-isof-": "csp.hci.ic.gov",
    "eu-isoe-": "cloud.adc-e.uk",
}
DOMAINS = ("amazonaws.com", *_DOMAINS.values())


def is_region(text: str) -> bool:
    """Return whether a string has the form of a region's name."""
    return re.fullmatch(REGION, text, re.ASCII) is not None


def region_domain(region: str) -> str:
    """Return the domain of a region's services."""
    return next((domain for start, domain in _DOMAINS.items() if region.startswith(start)), "amazonaws.com")
