#!/bin/sh
# Starts one of the Vagrantfile's two services with its Envoy, on a host that is a member of the cluster.
#
#   example-service.sh api    a web server that only `web` may call; run this on a server
#   example-service.sh web    calls `api` once a second
set -eu

name=${1:-}
# Both units start by themselves after a reboot, when the servers may not have a quorum yet.
if systemctl is-enabled --quiet "example-$name" 2>/dev/null; then exit 0; fi

case $name in
api)
    mkdir -p /srv/api
    echo "Hello from api on $(uname -n)" >/srv/api/index.html
    program="/usr/bin/python3 -m http.server --bind 127.0.0.1 --directory /srv/api 8000"
    lictor services register -name=api -port=8000 -protocol=http -check-tcp -sidecar
    lictor intention create -replace web api
    ;;
web)
    program="/bin/sh -c 'while sleep 1; do curl --silent --show-error --fail --max-time 5 127.0.0.1:9191; done'"
    lictor services register -name=web -upstream=api:9191
    ;;
*)
    echo "usage: example-service.sh api|web" >&2
    exit 2
    ;;
esac
lictor connect envoy -sidecar-for "$name" -systemd

cat >"/etc/systemd/system/example-$name.service" <<UNIT
[Unit]
Description=The example service $name

[Service]
User=nobody
ExecStart=$program
Restart=always

[Install]
WantedBy=multi-user.target
UNIT
systemctl daemon-reload
systemctl enable --now "example-$name"
