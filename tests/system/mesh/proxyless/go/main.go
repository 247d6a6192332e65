// The test program for grpc-go; ../programs.py describes it.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	xdscreds "google.golang.org/grpc/credentials/xds"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/xds"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func serve(name, address string) {
	creds := must(xdscreds.NewServerCredentials(xdscreds.ServerOptions{FallbackCreds: insecure.NewCredentials()}))
	server := must(xds.NewGRPCServer(grpc.Creds(creds), grpc.UnknownServiceHandler(
		func(_ any, stream grpc.ServerStream) error {
			if err := stream.RecvMsg(&emptypb.Empty{}); err != nil {
				return err
			}
			return stream.SendMsg(wrapperspb.String(name))
		})))
	log.Fatal(server.Serve(must(net.Listen("tcp", address))))
}

func main() {
	if len(os.Args) > 1 {
		go serve(os.Args[1], os.Args[2])
	}
	creds := must(xdscreds.NewClientCredentials(xdscreds.ClientOptions{FallbackCreds: insecure.NewCredentials()}))
	channels := map[string]*grpc.ClientConn{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if channels[words[0]] == nil {
			channels[words[0]] = must(grpc.NewClient(words[0], grpc.WithTransportCredentials(creds)))
		}
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		var reply wrapperspb.StringValue
		err := channels[words[0]].Invoke(metadata.AppendToOutgoingContext(ctx, words[2:]...), words[1], &emptypb.Empty{}, &reply)
		cancel()
		if code := status.Code(err); code != codes.OK {
			fmt.Printf("%d %q\n", code, err)
		} else {
			fmt.Println(0, reply.Value)
		}
	}
}
