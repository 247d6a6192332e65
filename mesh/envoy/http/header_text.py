"""Escapes values of headers for Envoy, which has variables between percent signs."""

import re

_OF_CONNECTIONS = (
    r"DOWNSTREAM_(DIRECT_)?REMOTE_(ADDRESS|ADDRESS_WITHOUT_PORT|PORT)|DOWNSTREAM_LOCAL_(ADDRESS|ADDRESS_WITHOUT_PORT|PORT)"
    r"|DOWNSTREAM_(LOCAL|PEER)_(URI_SAN|SUBJECT)|DOWNSTREAM_PEER_(ISSUER|SERIAL|CERT|FINGERPRINT_(1|256))"
    r"|DOWNSTREAM_PEER_CERT_V_(START|END)|DOWNSTREAM_TLS_(SESSION_ID|CIPHER|VERSION)"
    r"|UPSTREAM_(REMOTE|LOCAL)_(ADDRESS|ADDRESS_WITHOUT_PORT|PORT)|UPSTREAM_(HOST|CLUSTER|PROTOCOL)"
    r"|UPSTREAM_PEER_(SUBJECT|ISSUER|CERT|CERT_V_(START|END))|UPSTREAM_TLS_(SESSION_ID|CIPHER|VERSION)"
    r"|UPSTREAM_TRANSPORT_FAILURE_REASON|FILTER_CHAIN_NAME"
)
_OF_REQUESTS = (
    r"HOSTNAME|PROTOCOL|REQUESTED_SERVER_NAME|RESPONSE_(CODE|CODE_DETAILS|FLAGS)|ROUTE_NAME|VIRTUAL_CLUSTER_NAME"
    r"|CONNECTION_ID|DURATION|BYTES_(RECEIVED|SENT)|START_TIME(\([^()]*\))?"
    r"|(REQUEST|RESPONSE)_(TX_)?DURATION|UPSTREAM_REQUEST_ATTEMPT_COUNT|GRPC_STATUS(_NUMBER)?"
    r"|(REQUEST|RESPONSE)_HEADERS_BYTES|FILTER_STATE\([\w./-]+(:(PLAIN|TYPED))?\)"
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
