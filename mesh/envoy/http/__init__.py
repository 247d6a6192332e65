"""Translates what concerns HTTP requests: routes, matchers, headers, normalization and tokens."""
