"""Istio's VirtualService and DestinationRule.

virtual_services  a VirtualService as a whole, and its HTTP routes in the mesh
gateway_routes    its routes at gateways
connections       its TCP and TLS routes
routes, matches   one HTTP route, and its conditions
delegates         routes that continue in another VirtualService
destinations      a DestinationRule
policies          its trafficPolicy
hosts             the services and ports behind host names, and the callers that a document is exported to
"""
