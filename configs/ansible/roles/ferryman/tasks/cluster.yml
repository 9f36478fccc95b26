- name: Find the agent's user
  ansible.builtin.command: systemctl show --property=User --value ferryman
  register: ferryman_user
  check_mode: false
  changed_when: false

- name: Enrol the hosts that have no certificate
  when: not ansible_check_mode
  vars:
    checked: >-
      {{ ferryman_hosts | map('extract', hostvars) | selectattr('ferryman_new', 'defined')
         | map(attribute='inventory_hostname') | list }}
    members: >-
      {{ checked | map('extract', hostvars) | rejectattr('ferryman_new')
         | map(attribute='inventory_hostname') | list }}
    newcomers: >-
      {{ checked | map('extract', hostvars) | selectattr('ferryman_new') | list | length }}
    sponsor: "{{ members | first | default(ferryman_hosts[0]) }}"
    bootstraps: "{{ ferryman_certificate is changed and inventory_hostname == sponsor }}"
    joins: "{{ ferryman_certificate is changed and inventory_hostname != sponsor }}"
  block:
    # A host that was left out or did not respond may be a member, and a second cluster would
    # accept writes beside the first.
    - name: Make sure that no second cluster is created
      ansible.builtin.assert:
        that: members | length > 0 or newcomers | int == ferryman_hosts | length
        fail_msg: >-
          No host in this run belongs to {{ ferryman_cluster }}, and not all of its hosts were checked.
          Include a member or, to create the cluster, all of its hosts.
        quiet: true

    - name: Bootstrap the cluster
      ansible.builtin.command:
        argv: [runuser, -u, "{{ ferryman_user.stdout }}", --, ferryman, init, "{{ ferryman_cluster }}"]
      when: bootstraps and not ferryman_quickstart
      changed_when: true

    - name: Bootstrap the cluster with the quick start
      ansible.builtin.import_tasks: quickstart.yml
      vars: {quickstart_target: ["{{ ferryman_cluster }}", "--nodes={{ ferryman_hosts | length }}"]}
      when: bootstraps and ferryman_quickstart | length > 0

    - name: Start the members' agents
      ansible.builtin.systemd: {name: ferryman, state: started, enabled: true}
      when: not joins

    - name: Create a join token
      ansible.builtin.command:
        argv: >-
          {{ ['ferryman', 'certs', 'token', '--ttl=10m', '--timeout=2m', '--node', inventory_hostname]
             + (['--with-secrets'] if ferryman_quickstart else []) }}
      delegate_to: "{{ sponsor }}"
      register: ferryman_token
      when: joins
      changed_when: true
      no_log: true

    - name: Join the cluster
      ansible.builtin.command:
        argv: [runuser, -u, "{{ ferryman_user.stdout }}", --, ferryman, join]
        stdin: "{{ ferryman_token.stdout }}"
      when: joins and not ferryman_quickstart
      changed_when: true
      no_log: true

    - name: Join the cluster with the quick start
      ansible.builtin.import_tasks: quickstart.yml
      vars: {quickstart_target: [--join, "{{ hostvars[sponsor].ferryman_address | default(sponsor) }}"]}
      when: joins and ferryman_quickstart | length > 0

- name: Start the agent
  ansible.builtin.systemd: {name: ferryman, state: started, enabled: true}
