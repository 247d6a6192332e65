// The test program for grpc-go; ../programs.py describes it.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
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
	handler := grpc.UnknownServiceHandler(
		func(_ any, stream grpc.ServerStream) error {
			if err := stream.RecvMsg(&emptypb.Empty{}); err != nil {
				return err
			}
			return stream.SendMsg(wrapperspb.String(name))
		})
	listener := must(net.Listen("tcp", address))
	if os.Getenv("GRPC_XDS_BOOTSTRAP") == "" {
		log.Fatal(grpc.NewServer(grpc.Creds(ownCredentials()), handler).Serve(listener))
	}
	log.Fatal(must(xds.NewGRPCServer(grpc.Creds(creds), handler)).Serve(listener))
}

// Mutual TLS with the Workload API's identity SPIFFE_HINT, or the files in the directory DIRECT_TLS; or plain text.
func ownCredentials() credentials.TransportCredentials {
	if hint := os.Getenv("SPIFFE_HINT"); hint != "" {
		pick := func(all []*x509svid.SVID) *x509svid.SVID {
			return all[slices.IndexFunc(all, func(svid *x509svid.SVID) bool { return svid.Hint == hint })]
		}
		source := must(workloadapi.NewX509Source(context.Background(), workloadapi.WithDefaultX509SVIDPicker(pick)))
		config := tlsconfig.MTLSClientConfig(source, source, tlsconfig.AuthorizeAny())
		config.ClientAuth, config.GetCertificate = tls.RequireAnyClientCert, tlsconfig.GetCertificate(source)
		return credentials.NewTLS(config)
	}
	directory := os.Getenv("DIRECT_TLS")
	if directory == "" {
		return insecure.NewCredentials()
	}
	pair := must(tls.LoadX509KeyPair(directory+"/certificate.pem", directory+"/key.pem"))
	return credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true,
	})
}

// For the benchmark: the median nanoseconds of 1,000 calls, one at a time.
func measure(channel *grpc.ClientConn) int64 {
	times := make([]int64, 1000)
	for index := range times {
		start := time.Now()
		must(0, channel.Invoke(context.Background(), "/test.Echo/Name", &emptypb.Empty{}, &wrapperspb.StringValue{}))
		times[index] = time.Since(start).Nanoseconds()
	}
	slices.Sort(times)
	return times[len(times)/2]
}

func main() {
	if len(os.Args) > 1 {
		go serve(os.Args[1], os.Args[2])
	}
	creds := must(xdscreds.NewClientCredentials(xdscreds.ClientOptions{FallbackCreds: ownCredentials()}))
	channels := map[string]*grpc.ClientConn{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if channels[words[0]] == nil {
			channels[words[0]] = must(grpc.NewClient(words[0], grpc.WithTransportCredentials(creds)))
		}
		if words[1] == "/measure" {
			fmt.Println(0, measure(channels[words[0]]))
			continue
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
