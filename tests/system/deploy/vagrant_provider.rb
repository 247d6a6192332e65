# A Vagrant provider for test_vagrantfile.py. It starts all machines in parallel, as libvirt does. Each is a container
# with systemd and sshd, from a root file system that is already provisioned, on the bridge `machines`.

class ContainerProvider < Vagrant.plugin("2", :provider)
  def initialize(machine)
    @machine = machine
  end

  def action(name)
    steps = {
      up: ->(_) { start },
      ssh: Vagrant::Action::Builtin::SSHExec,
      ssh_run: Vagrant::Action::Builtin::SSHRun,
    }
    Vagrant::Action::Builder.new.use(Vagrant::Action::Builtin::ConfigValidate).use(steps.fetch(name))
  end

  def state
    id = @machine.id ? :running : :not_created
    Vagrant::MachineState.new(id, id.to_s, id.to_s)
  end

  def ssh_info
    { host: address, port: 22, username: "vagrant", private_key_path: [ENV.fetch("MACHINE_KEY")] } if @machine.id
  end

  private

  def address
    @machine.config.vm.networks.assoc(:private_network).last[:ip]
  end

  def start
    return if @machine.id

    name = @machine.config.vm.hostname
    # The first machine is the last to boot.
    sleep 0.1 until name != "server1" || Dir["/run/booted-*"].size == 3
    system(<<~SHELL, exception: true)
      set -e
      ip netns add #{name}
      ip link add #{name} up master machines type veth peer name eth0 netns #{name}
      ip -n #{name} address add #{address}/24 dev eth0
      ip -n #{name} link set eth0 up
      ip -n #{name} link set lo up
      podman run --detach --name=#{name} --hostname=#{name} --add-host=#{name}:127.0.1.1 --dns=none \
        --network=ns:/run/netns/#{name} --cap-add=SYS_ADMIN,AUDIT_WRITE --rootfs /var/lib/root:O /sbin/init
    SHELL
    @machine.id = name
    @machine.communicate.wait_for_ready(300)
    FileUtils.touch("/run/booted-#{name}")
  end
end

class ContainerPlugin < Vagrant.plugin("2")
  name "containers"
  provider(:containers, parallel: true, box_optional: true) { ContainerProvider }
end
