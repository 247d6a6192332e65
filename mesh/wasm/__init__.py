"""The WebAssembly modules that Envoy cannot download itself: OCI images, and URLs without a checksum.

    references   modules, and the names of their images
    manifests    finds the module's layer in an image
    archives     unpacks a module
    addresses    the servers that a pull may send requests to
    errors       why a pull fails
    pull         the requests of one pull, sans-IO

`agent.proxies.plugins.module_store` decides when to pull.
"""
