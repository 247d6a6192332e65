// Command main goes the way that every part of consul-k8s and each consul-dataplane begins with: it logs in, finds the
// servers, asks for the settings of a proxy and for an address, and logs out.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/hashicorp/consul-server-connection-manager/discovery"
	"github.com/hashicorp/consul/proto-public/pbdataplane"
	"github.com/hashicorp/consul/proto-public/pbdns"
)

func main() {
	port, err := strconv.Atoi(os.Args[1])
	check(err)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	login := discovery.LoginCredential{AuthMethod: "pods", BearerToken: os.Args[2], Meta: map[string]string{"pod": "web-1"}}
	watcher, err := discovery.NewWatcher(ctx, discovery.Config{
		Addresses:    "127.0.0.1",
		GRPCPort:     port,
		Credentials:  discovery.Credentials{Type: discovery.CredentialsTypeLogin, Login: login},
		ServerEvalFn: discovery.SupportsDataplaneFeatures("DATAPLANE_FEATURES_ENVOY_BOOTSTRAP_CONFIGURATION"),
	}, nil)
	check(err)
	go watcher.Run()
	state, err := watcher.State()
	check(err)
	fmt.Println("server", state.Address.String())

	proxy := &pbdataplane.GetEnvoyBootstrapParamsRequest{
		NodeSpec:  &pbdataplane.GetEnvoyBootstrapParamsRequest_NodeName{NodeName: "web-node"},
		ServiceId: "web-1-sidecar-proxy",
	}
	params, err := pbdataplane.NewDataplaneServiceClient(state.GRPCConn).GetEnvoyBootstrapParams(ctx, proxy)
	check(err)
	fmt.Println("proxy of", params.Service, params.Config.Fields["envoy_prometheus_bind_addr"].GetStringValue())

	question := []byte("\x00\x07\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03web\x07service\x06consul\x00\x00\x01\x00\x01")
	query := &pbdns.QueryRequest{Msg: question, Protocol: pbdns.Protocol_PROTOCOL_UDP}
	answer, err := pbdns.NewDNSServiceClient(state.GRPCConn).Query(ctx, query)
	check(err)
	fmt.Println("address", answer.Msg[len(answer.Msg)-4:])
	fmt.Println("token", state.Token)
	watcher.Stop()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
