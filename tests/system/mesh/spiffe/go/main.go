// The test program for go-spiffe; ../programs.py describes it.
package main

import (
	"bufio"
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	"github.com/spiffe/go-spiffe/v2/federation"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

var ctx = context.Background()
var source = sync.OnceValue(func() *workloadapi.X509Source { return must(workloadapi.NewX509Source(ctx)) })

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type bundleFile string

func (path bundleFile) GetBundleForTrustDomain(domain spiffeid.TrustDomain) (*spiffebundle.Bundle, error) {
	return spiffebundle.Load(domain, string(path))
}

func describe(certificate *x509.Certificate) string {
	return fmt.Sprint(certificate.URIs[0], " ", certificate.SerialNumber)
}

func run(command string, words []string) (result any) {
	defer func() {
		if err := recover(); err != nil {
			result = fmt.Sprint("error: ", err)
		}
	}()
	switch command {
	case "user":
		return must("ok", syscall.Setuid(must(strconv.Atoi(words[0]))))
	case "id":
		return must(workloadapi.FetchX509SVID(ctx)).ID
	case "serve":
		name := func(out http.ResponseWriter, in *http.Request) { fmt.Fprint(out, describe(in.TLS.PeerCertificates[0])) }
		config := tlsconfig.MTLSServerConfig(source(), source(), tlsconfig.AuthorizeAny())
		go (&http.Server{Addr: words[0], TLSConfig: config, Handler: http.HandlerFunc(name)}).ListenAndServeTLS("", "")
		return "ok"
	case "get":
		config := tlsconfig.MTLSClientConfig(source(), source(), tlsconfig.AuthorizeID(spiffeid.RequireFromString(words[1])))
		client := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}, Timeout: time.Minute}
		response := must(client.Get("https://" + words[0]))
		defer response.Body.Close()
		return string(must(io.ReadAll(response.Body)))
	case "jwt":
		return must(workloadapi.FetchJWTSVID(ctx, jwtsvid.Params{Audience: words[0]})).Marshal()
	case "validate":
		must(workloadapi.ValidateJWTSVID(ctx, words[0], words[1]))
		return must(jwtsvid.ParseAndValidate(words[0], must(workloadapi.FetchJWTBundles(ctx)), words[1:])).ID
	case "fetch-bundle":
		bundle := must(federation.FetchBundle(ctx, spiffeid.RequireTrustDomainFromString(words[0]), words[1]))
		sequence, _ := bundle.SequenceNumber()
		return fmt.Sprint(len(bundle.X509Authorities()), len(bundle.JWTAuthorities()), sequence)
	case "serve-bundle":
		handler := must(federation.NewHandler(spiffeid.RequireTrustDomainFromString(words[0]), bundleFile(words[1])))
		go http.ListenAndServeTLS(words[2], words[3], words[3], handler)
		return "ok"
	}
	panic(command)
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		fmt.Println(strings.ReplaceAll(fmt.Sprint(run(words[0], words[1:])), "\n", " "))
	}
}
