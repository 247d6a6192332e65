# -*- mode: ruby -*-
# The demo's cluster on machines of its own: three servers and a client.
#   vagrant up && vagrant ssh client -c "lictor members"
# All the work is in deploy/provision.sh, which the tests run as well (tests/system/deploy).

SERVERS = { "server1" => "192.168.56.11", "server2" => "192.168.56.12", "server3" => "192.168.56.13" }
CLIENTS = { "client" => "192.168.56.21" }

Vagrant.configure("2") do |config|
  config.vm.box = "debian/bookworm64"
  config.vm.synced_folder ".", "/vagrant", type: "rsync", rsync__exclude: [".venv/", ".git/"]
  config.vm.provider("virtualbox") { |machine| machine.memory = 512 }

  (SERVERS.merge(CLIENTS)).each do |name, address|
    config.vm.define name do |machine|
      machine.vm.hostname = name
      machine.vm.network "private_network", ip: address
      machine.vm.provision "shell", path: "deploy/provision.sh", args: [
        "--role", SERVERS.key?(name) ? "server" : "client",
        "--node", name, "--bind", address, "--join", SERVERS.values.join(","),
        "--expect", SERVERS.size.to_s, "--source", "/vagrant",
      ]
    end
  end
end
