# Commands in other containers use the socket, their Envoys the gRPC port, and the web UI the HTTP port.
addresses {
  http = "unix:///var/lib/lictor/http.sock 0.0.0.0"
  grpc = "0.0.0.0"
}
