# Makes a secured cluster of hosts that have lictor installed, and adds new ones. See docs/compose-and-ansible.md.
- hosts: lictor_servers:lictor_clients
  gather_facts: false
  any_errors_fatal: true
  vars:
    role: "{{ '-server' if 'lictor_servers' in group_names else '' }}"
    options: -format=json {{ lictor_flags | default('') }}
    services: "{{ lictor_services | default([]) | map('regex_replace', '^', '-service=') | join(' ') }}"
    # A server that is set up, if there is one: a new host at the top of the inventory must not start another cluster.
    inviter: "{{ (groups.lictor_servers | map('extract', hostvars) | sort(attribute='resumed.rc') | first).inventory_hostname }}"
  tasks:
    - name: Start the agents of hosts that are set up
      command: lictor cluster join {{ role }} {{ options }}
      register: resumed
      changed_when: resumed.rc == 0 and (resumed.stdout | from_json).Changed
      failed_when: resumed.rc != 0 and 'lictor cluster invite' not in resumed.stderr | default('') # New, or removed.
    - when: resumed.rc != 0
      no_log: true
      block:
        - name: Create the cluster
          command: lictor cluster init {{ options }}
          when: inventory_hostname == inviter
        - name: Invite each new host
          command: lictor cluster invite -uses=1 -ttl=10m {{ role or services }}
          delegate_to: "{{ inviter }}"
          register: invitation
          when: inventory_hostname != inviter
        - name: Join
          command: { cmd: "lictor cluster join -invitation-file=- {{ role }} {{ options }}", stdin: "{{ invitation.stdout }}" }
          when: inventory_hostname != inviter
      rescue:
        - name: Show the error without the secrets
          fail: { msg: "{{ ansible_failed_result.stderr | default(ansible_failed_result.msg) }}" }
          no_log: false
