"""Escapes values of headers for Envoy, which has variables between percent signs."""

import re

_OF_CONNECTIONS = (
    r"DOWNSTREAM_(DIRECT_)?REMOTE_(ADDRESS|ADDRESS_WITHOUT_PORT|PORT)|DOWNSTREAM_LOCAL_(ADDRESS|ADDRESS_WITHOUT_PORT|PORT)"
    r"|DOWNSTREAM_(LOCAL|PEER)_(URI_SAN|SUBJECT)|DOWNSTREAM_PEER_(ISSUER|SERIAL|CERT|FINGERPRINT_(1|256))"
    r"|DOWNSTREAM_PEER_CERT_V_(START|END)|DOWNSTREAM_TLS_(SESSION_ID|CIPHER|VERSION)"
    r"|UPSTREAM_(REMOTE_ADDRESS|LOCAL_ADDRESS|HOST|CLUSTER)"
)
_OF_REQUESTS = (
    r"HOSTNAME|PROTOCOL|REQUESTED_SERVER_NAME|RESPONSE_(CODE|CODE_DETAILS|FLAGS)|ROUTE_NAME|VIRTUAL_CLUSTER_NAME"
    r"|CONNECTION_ID|DURATION|BYTES_(RECEIVED|SENT)|START_TIME(\([^()]*\))?"
    r"|(REQ|RESP)\([\w:.-]+(\?[\w:.-]+)?\)(:\d{1,4})?"
    r'|(DYNAMIC|UPSTREAM)_METADATA\(([\w.:/-]+|\["[\w./-]+"(, ?"[\w./-]+")*\])\)|PER_REQUEST_STATE\([\w./-]+\)'
)
_PERCENT = re.compile(rf"%%|%({_OF_CONNECTIONS}|{_OF_REQUESTS})%|%", re.ASCII)


def escape_header_value(value: str) -> str:
    """Escape the percent signs of a value that do not belong to a variable.

    Envoy rejects all routes of a listener for a value like "100%". Its variable ENVIRONMENT is escaped too; otherwise
    the author of a service's routes could read the tokens that its callers' proxies were started with.
    """
    return _PERCENT.sub(lambda match: "%%" if match[0] == "%" else match[0], value) if "%" in value else value
