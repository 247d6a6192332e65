"""The test program for grpcio; `programs.py` describes it. Without a bootstrap file, it speaks plain text.

Its method `Slow` takes three seconds, and `Flaky` fails two calls of three.
"""

import functools
import itertools
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import grpc.experimental

CALLS = itertools.count(1)


class Service(grpc.GenericRpcHandler):
    def service(self, details):
        def respond(request, context):
            if details.method.endswith("/Slow"):
                time.sleep(3)
            if details.method.endswith("/Flaky") and next(CALLS) % 3:
                context.abort(grpc.StatusCode.UNAVAILABLE, "flaky")
            return bytes([10, len(sys.argv[1])]) + sys.argv[1].encode()

        return grpc.unary_unary_rpc_method_handler(respond)


@functools.cache
def dial(target):
    if not target.startswith("xds:"):
        return grpc.insecure_channel(target)
    return grpc.secure_channel(target, grpc.xds_channel_credentials(grpc.experimental.insecure_channel_credentials()))


def main():
    if len(sys.argv) > 1:
        is_in_mesh, plain = "GRPC_XDS_BOOTSTRAP" in os.environ, grpc.insecure_server_credentials()
        server = grpc.server(ThreadPoolExecutor(8), [Service()], xds=is_in_mesh)
        is_secure = is_in_mesh and "plain" not in sys.argv
        server.add_secure_port(sys.argv[2], grpc.xds_server_credentials(plain) if is_secure else plain)
        server.start()
    for line in sys.stdin:
        target, method, *headers = line.split()
        try:
            metadata = list(zip(headers[::2], headers[1::2], strict=True))
            print(0, dial(target).unary_unary(method)(b"", timeout=20, metadata=metadata)[2:].decode(), flush=True)
        except grpc.RpcError as error:
            print(error.code().value[0], ascii(error.details()), flush=True)


if __name__ == "__main__":
    main()
