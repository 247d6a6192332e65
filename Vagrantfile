# -*- mode: ruby -*-
# A secured cluster of three servers and a client, in which `web` on the client calls `api` on server1 through the mesh.
# `vagrant up` ends by printing what to try. tests/system/deploy/test_vagrantfile.py runs this file with containers.

MACHINES = {
  "server1" => { address: "192.168.56.11", service: "api" },
  "server2" => { address: "192.168.56.12" },
  "server3" => { address: "192.168.56.13" },
  "client" => { address: "192.168.56.21", service: "web" },
}
HINTS = <<~TEXT
  web calls api through the mesh once a second. Make such a call yourself, then deny them all:
    vagrant ssh client -c "curl -s 127.0.0.1:9191"
    vagrant ssh server1 -c "lictor intention create -replace -deny web api"
  Open the web UI at the address that this command prints, and leave it running:
    vagrant ssh server1 -c "lictor ui; sleep infinity" -- -L 8500:127.0.0.1:8500
TEXT

class NoCluster < Vagrant::Errors::VagrantError
  error_message "server1 has not created the cluster yet: run `vagrant up server1`, then `vagrant up`"
end

is_member = ->(machine) { machine.communicate.test("test -e /etc/lictor.d/cluster.hcl", sudo: true) }

join_cluster = lambda do |machine, server1, settings|
  raise NoCluster unless server1.state.id == :running && is_member.call(server1)

  role = machine.name.start_with?("server") ? "-server" : ""
  allowance = settings[:service] ? "-service=#{settings[:service]}" : ""
  output = +""
  server1.communicate.sudo("lictor cluster invite #{role} #{allowance} -ttl=10m -uses=1") do |type, data|
    output << data if type == :stdout
  end
  invitation = output[/LICTOR1\S+/]
  machine.communicate.sudo("LICTOR_INVITATION=#{invitation} lictor cluster join #{role} -bind=#{settings[:address]}")
end

# Some providers, such as libvirt, start all machines at once, each in a thread. The other machines then wait for the
# thread of server1, and take turns with the one SSH connection to it.
server1_thread = nil
server1_connection = Mutex.new

Vagrant.configure("2") do |config|
  config.vm.box = "debian/bookworm64"
  config.vm.synced_folder ".", "/vagrant", type: "rsync", rsync__exclude: [".venv/", ".git/"]
  config.vm.provider("virtualbox") { |machine| machine.memory = 1024 }
  config.vm.provider("libvirt") { |machine| machine.memory = 1024 }

  MACHINES.each do |name, settings|
    config.vm.define name do |definition|
      definition.vm.hostname = name
      definition.vm.network "private_network", ip: settings[:address]
      definition.vm.provision "shell", path: "deploy/provision.sh", args: ["/vagrant"]
      definition.vm.post_up_message = HINTS if name == "client"

      if name == "server1"
        definition.trigger.before :up do |trigger|
          trigger.ruby { server1_thread = Thread.current }
        end
      end

      # A trigger, because a provisioner cannot pass an invitation from one machine to another.
      definition.trigger.after :up do |trigger|
        trigger.ruby do |environment, machine|
          if is_member.call(machine)
            machine.ui.detail("Already a member of the cluster")
          elsif name == "server1"
            machine.communicate.sudo("lictor cluster init -bind=#{settings[:address]} >/dev/null")
          else
            server1_thread&.join
            server1 = environment.machine(:server1, machine.provider_name)
            server1_connection.synchronize { join_cluster.call(machine, server1, settings) }
          end
          machine.communicate.sudo("sh /vagrant/deploy/example-service.sh #{settings[:service]}") if settings[:service]
        end
      end
    end
  end
end
