"""One property for each parser of our own that reads untrusted input, checked against a library where there is one.

Each module of `TARGETS` has `SEEDS`, valid inputs to start from, and `check(data)`, which returns whether the parser
accepted the input and raises if the property does not hold. `test_properties.py` runs them on seeded mutations;
`./dev fuzz MINUTES` (`__main__.py`) searches with atheris. All of it runs in the process, without sockets.
"""

TARGETS = ("dns", "filters", "gossip_packets", "hcl", "http2_frames", "http_requests", "http_responses", "protobuf")
