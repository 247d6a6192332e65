// Command main makes one gRPC call with the clients that are generated in Consul's module proto-public.
//
//	main ADDRESS /package.Service/Method TOKEN REQUEST
//
// It prints the response, or the first one of a stream, as JSON. A failed call prints its code and message.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/hashicorp/consul/proto-public/pbacl"
	"github.com/hashicorp/consul/proto-public/pbconnectca"
	"github.com/hashicorp/consul/proto-public/pbdataplane"
	"github.com/hashicorp/consul/proto-public/pbdns"
	"github.com/hashicorp/consul/proto-public/pbserverdiscovery"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

func main() {
	address, path, token, body := os.Args[1], strings.Split(os.Args[2], "/"), os.Args[3], os.Args[4]
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	check(err)
	defer conn.Close()
	clients := map[string]any{
		"hashicorp.consul.acl.ACLService":                         pbacl.NewACLServiceClient(conn),
		"hashicorp.consul.connectca.ConnectCAService":             pbconnectca.NewConnectCAServiceClient(conn),
		"hashicorp.consul.dataplane.DataplaneService":             pbdataplane.NewDataplaneServiceClient(conn),
		"hashicorp.consul.dns.DNSService":                         pbdns.NewDNSServiceClient(conn),
		"hashicorp.consul.serverdiscovery.ServerDiscoveryService": pbserverdiscovery.NewServerDiscoveryServiceClient(conn),
	}
	method := reflect.ValueOf(clients[path[1]]).MethodByName(path[2])
	request := reflect.New(method.Type().In(1).Elem())
	check(protojson.Unmarshal([]byte(body), request.Interface().(proto.Message)))

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	ctx = metadata.AppendToOutgoingContext(ctx, "x-consul-token", token)
	results := method.Call([]reflect.Value{reflect.ValueOf(ctx), request})
	if _, isStream := results[0].Interface().(grpc.ClientStream); isStream {
		results = results[0].MethodByName("Recv").Call(nil)
	}
	if failure, failed := results[1].Interface().(error); failed {
		result := status.Convert(failure)
		check(json.NewEncoder(os.Stdout).Encode(map[string]string{"code": result.Code().String(), "message": result.Message()}))
		return
	}
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(results[0].Interface().(proto.Message))
	check(err)
	fmt.Println(string(text))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
