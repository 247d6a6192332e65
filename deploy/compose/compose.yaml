# A secured agent, two programs and their sidecars: web calls api through two Envoys. See docs/compose-and-ansible.md.
name: lictor

x-image: &image
  image: lictor # Built from deploy/Containerfile.
  pull_policy: never
  init: true
  restart: unless-stopped

# The volume has the agent's socket and the management token, so the programs do not get it.
x-command: &command
  <<: *image
  entrypoint: [sh, -ec]
  volumes: ["agent:/var/lib/lictor:ro"]
  environment: { CONSUL_GRPC_ADDR: "agent:8502" }
  depends_on: { agent: { condition: service_healthy } }

services:
  agent:
    <<: *image
    command: cluster init -foreground -node=agent -bind=127.0.0.1 -config-dir=/var/lib/lictor
    volumes: ["agent:/var/lib/lictor", "./agent.hcl:/var/lib/lictor/agent.hcl:ro"]
    ports: ["127.0.0.1:8500:8500"]
    environment: # For `lictor ui`, which cannot use a socket.
      CONSUL_HTTP_ADDR: 127.0.0.1:8500
      CONSUL_HTTP_TOKEN_FILE: /var/lib/lictor/.config/lictor/token
    healthcheck: { test: [CMD, lictor, operator, raft, list-peers], interval: 5s, start_period: 2m }

  intentions:
    <<: *command
    command: [lictor intention create -replace web api]
    restart: "no"

  # A program shares the network of its sidecar. It listens on 127.0.0.1, so every call must pass the sidecar.
  # The sidecar retries in place, as after a reboot: a restart of its container would take that network away.
  api-sidecar:
    <<: *command
    command:
      - until lictor services register -name=api -address=$$(hostname -i) -port=8000 -sidecar
        && lictor connect envoy -sidecar-for=api; do sleep 1; done
  api:
    <<: *image
    network_mode: service:api-sidecar
    entrypoint: python3 -m http.server --bind 127.0.0.1 8000 --directory /usr/share/doc/lictor

  web-sidecar:
    <<: *command
    command:
      - until lictor services register -name=web -address=$$(hostname -i) -upstream=api:9191
        && lictor connect envoy -sidecar-for=web; do sleep 1; done
  web:
    <<: *image
    network_mode: service:web-sidecar
    entrypoint: [sh, -c, 'while sleep 2; do curl -sS -m 5 -o /dev/null -w "api: %{http_code}\n" 127.0.0.1:9191; done']
    depends_on: { intentions: { condition: service_completed_successfully } }

volumes:
  agent:
