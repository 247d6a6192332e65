"""A caller that has got hold of a service's certificate and key."""

import ssl


def create_thief_context(path):
    """Return a context that presents the certificate in a file, and verifies nothing."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(path)
    return context
