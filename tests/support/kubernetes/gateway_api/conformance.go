// The Gateway API's own conformance suite as a program: it takes the flags of `go test` and of the suite.
package main

import (
	"testing"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/conformance"
)

func TestConformance(t *testing.T) {
	options := conformance.DefaultOptions(t)
	// What the load balancer of the tests' kubelet gives, and what it does not.
	kind := gatewayv1.IPAddressType
	options.UsableNetworkAddresses = []gatewayv1.GatewaySpecAddress{{Type: &kind, Value: "10.96.0.7"}}
	options.UnusableNetworkAddresses = []gatewayv1.GatewaySpecAddress{{Type: &kind, Value: "192.0.2.1"}}
	conformance.RunConformanceWithOptions(t, options)
}
