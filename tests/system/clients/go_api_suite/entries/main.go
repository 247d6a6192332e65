// Command entries prints a configuration entry of each kind that Consul's Go client knows, as JSON, a line each. Every
// field has a value, so that a server which does not know one of them says so.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"time"

	"github.com/hashicorp/consul/api"
)

var kinds = []string{
	api.ProxyDefaults, api.ServiceDefaults, api.ServiceRouter, api.ServiceSplitter, api.ServiceResolver,
	api.IngressGateway, api.TerminatingGateway, api.ServiceIntentions, api.MeshConfig, api.ExportedServices,
	api.APIGateway, api.TCPRoute, api.HTTPRoute, api.InlineCertificate, api.FileSystemCertificate, api.JWTProvider,
	api.SamenessGroup, api.RateLimitIPConfig, api.RateLimit,
}

// fill sets a value and everything in it, down to a depth that no entry exceeds without repeating itself.
func fill(value reflect.Value, depth int) {
	if depth == 0 || !value.CanSet() {
		return
	}
	switch value.Kind() {
	case reflect.Struct:
		for index := range value.NumField() {
			fill(value.Field(index), depth-1)
		}
	case reflect.Pointer:
		value.Set(reflect.New(value.Type().Elem()))
		fill(value.Elem(), depth-1)
	case reflect.Slice:
		value.Set(reflect.MakeSlice(value.Type(), 1, 1))
		fill(value.Index(0), depth-1)
	case reflect.Map:
		element := reflect.New(value.Type().Elem()).Elem()
		fill(element, depth-1)
		value.Set(reflect.MakeMap(value.Type()))
		value.SetMapIndex(reflect.ValueOf("key").Convert(value.Type().Key()), element)
	case reflect.String:
		value.SetString("text")
	case reflect.Bool:
		value.SetBool(true)
	case reflect.Int, reflect.Int32, reflect.Int64:
		if value.Type() == reflect.TypeFor[time.Duration]() {
			value.SetInt(int64(time.Second))
		} else {
			value.SetInt(1)
		}
	case reflect.Uint, reflect.Uint32, reflect.Uint64:
		value.SetUint(1)
	case reflect.Float32, reflect.Float64:
		value.SetFloat(1)
	case reflect.Interface:
		value.Set(reflect.ValueOf("text"))
	}
}

func main() {
	for _, kind := range kinds {
		entry, err := api.MakeConfigEntry(kind, "text")
		if err != nil {
			fmt.Fprintln(os.Stderr, kind, err)
			os.Exit(1)
		}
		fill(reflect.ValueOf(entry).Elem(), 16)
		if field := reflect.ValueOf(entry).Elem().FieldByName("Kind"); field.IsValid() {
			field.SetString(kind)
		}
		encoded, err := json.Marshal(entry)
		if err != nil {
			fmt.Fprintln(os.Stderr, kind, err)
			os.Exit(1)
		}
		fmt.Println(string(encoded))
	}
}
