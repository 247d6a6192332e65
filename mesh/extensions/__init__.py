"""`EnvoyExtensions` of proxy-defaults, service-defaults and registrations: their arguments and validation. Pure.

Each extension is a struct of its arguments that validates itself (`builtin`, `authorization`). `rules` has them all by
name. How they change Envoy's configuration is in `mesh.envoy.extensions.apply`.
"""
