"""The test program for Python's `spiffe`; programs.py describes it."""

import contextlib
import functools
import os
import sys
import threading

import spiffetls
from cryptography import x509
from spiffe import JwtSvid, SpiffeId, WorkloadApiClient, X509Source
from spiffetls.tlsconfig.authorize import authorize_id

source, client = functools.cache(X509Source), functools.cache(WorkloadApiClient)


def serve(listener):
    while True:
        with contextlib.closing(listener.accept()[0]) as connection, contextlib.suppress(Exception):
            connection.recv(4096)
            certificate = connection.get_peer_certificate(as_cryptography=True)
            names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            body = f"{names[0].value} {certificate.serial_number}"
            connection.sendall(f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


def run(command, *words):
    match command:
        case "user":
            os.setuid(int(words[0]))
        case "id":
            return client().fetch_x509_svid().spiffe_id
        case "serve":
            threading.Thread(target=serve, args=[spiffetls.listen(words[0], source())], daemon=True).start()
        case "get":
            check = authorize_id(SpiffeId(words[1]))
            with contextlib.closing(spiffetls.dial(words[0], source(), authorize_fn=check)) as connection:
                connection.sendall(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
                response = b""
                while not (body := response.partition(b"\r\n\r\n")[2]):
                    response += connection.recv(4096)
                return body.decode()
        case "jwt":
            return client().fetch_jwt_svid({words[0]}).token
        case "validate":
            domain = client().validate_jwt_svid(*words).spiffe_id.trust_domain
            bundle = client().fetch_jwt_bundles().get_bundle_for_trust_domain(domain)
            return JwtSvid.parse_and_validate(words[0], bundle, {words[1]}).spiffe_id
    return "ok"


for line in sys.stdin:
    try:
        print(run(*line.split()), flush=True)
    except Exception as error:
        print("error:", type(error).__name__, *str(error).split(), flush=True)
