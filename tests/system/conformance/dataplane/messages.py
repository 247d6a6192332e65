"""The messages of the recorded gRPC services, made from their field numbers: `protoc` is not needed."""

from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, struct_pb2, timestamp_pb2
from google.protobuf.message import Message

_PACKAGE = "lictor.tests"
FIELDS = {
    "LoginRequest": "auth_method=1 bearer_token=2 namespace=4 partition=5 datacenter=6",
    "LoginToken": "accessor_id=1 secret_id=2",
    "LoginResponse": "token=1:LoginToken",
    "LogoutRequest": "token=1 datacenter=2",
    "Empty": "",
    "Feature": "feature_name=1:uint32 supported=2:bool",
    "Features": "supported_dataplane_features=1*Feature",
    "BootstrapRequest": "node_id=1 node_name=2 service_id=3 proxy_id=6 partition=4 namespace=5",
    "Bootstrap": "kind=1:uint32 service=2 identity=10 namespace=3 partition=4 datacenter=5"
    " config=6:.google.protobuf.Struct node_id=7 node_name=8 access_logs=9*",
    "ServersRequest": "wan=1:bool",
    "Server": "id=1 address=2 version=3",
    "Servers": "servers=1*Server",
    "Query": "msg=1:bytes protocol=2:uint32",
    "QueryResponse": "msg=1:bytes",
    "Root": "id=1 name=2 serial_number=3:uint64 signing_key_id=4 root_cert=5 intermediate_certs=6* active=7:bool"
    " rotated_out_at=8:.google.protobuf.Timestamp",
    "Roots": "active_root_id=1 trust_domain=2 roots=3*Root",
    "SignRequest": "csr=1",
    "Signed": "cert_pem=2",
}
METHODS = {
    "hashicorp.consul.acl.ACLService/Login": ("LoginRequest", "LoginResponse"),
    "hashicorp.consul.acl.ACLService/Logout": ("LogoutRequest", "Empty"),
    "hashicorp.consul.connectca.ConnectCAService/Sign": ("SignRequest", "Signed"),
    "hashicorp.consul.connectca.ConnectCAService/WatchRoots": ("Empty", "Roots"),
    "hashicorp.consul.dataplane.DataplaneService/GetEnvoyBootstrapParams": ("BootstrapRequest", "Bootstrap"),
    "hashicorp.consul.dataplane.DataplaneService/GetSupportedDataplaneFeatures": ("Empty", "Features"),
    "hashicorp.consul.dns.DNSService/Query": ("Query", "QueryResponse"),
    "hashicorp.consul.serverdiscovery.ServerDiscoveryService/WatchServers": ("ServersRequest", "Servers"),
}
_Field = descriptor_pb2.FieldDescriptorProto
_SCALARS = {
    "": _Field.TYPE_STRING,
    "bool": _Field.TYPE_BOOL,
    "bytes": _Field.TYPE_BYTES,
    "uint32": _Field.TYPE_UINT32,
    "uint64": _Field.TYPE_UINT64,
}


def _make_pool() -> descriptor_pool.DescriptorPool:
    file = descriptor_pb2.FileDescriptorProto(name="recorded.proto", package=_PACKAGE, syntax="proto3")
    pool = descriptor_pool.DescriptorPool()
    for used in (struct_pb2, timestamp_pb2):
        pool.AddSerializedFile(used.DESCRIPTOR.serialized_pb)
        file.dependency.append(used.DESCRIPTOR.name)
    for name, fields in FIELDS.items():
        message = file.message_type.add(name=name)
        for field in fields.split():
            label, rest = field.split("=")
            number, _, kind = rest.replace("*", ":").partition(":")
            made = message.field.add(name=label, number=int(number), type=_SCALARS.get(kind, _Field.TYPE_MESSAGE))
            made.label = _Field.LABEL_REPEATED if "*" in rest else _Field.LABEL_OPTIONAL
            if kind not in _SCALARS:
                made.type_name = kind if kind.startswith(".") else f".{_PACKAGE}.{kind}"
    pool.Add(file)
    return pool


_POOL = _make_pool()


def encode(name: str, data: dict[str, Any]) -> bytes:
    """Return the bytes of a message. Raises ParseError for a field that it does not have."""
    message = message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"{_PACKAGE}.{name}"))()
    encoded: bytes = json_format.ParseDict(data, message).SerializeToString()
    return encoded


def decode(name: str, data: bytes) -> dict[str, Any]:
    """Return all fields of a message, also those that are not set. Raises DecodeError."""
    message: Message = message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"{_PACKAGE}.{name}"))()
    message.ParseFromString(data)
    return json_format.MessageToDict(
        message, preserving_proto_field_name=True, always_print_fields_with_no_presence=True
    )
