- name: Find the agent's user
  ansible.builtin.command: systemctl show --property=User --value ferryman
  register: ferryman_user
  check_mode: false
  changed_when: false

- name: Check for a certificate
  ansible.builtin.command: ferryman join --check
  register: ferryman_certificate
  check_mode: false
  changed_when: ferryman_certificate.rc == 5
  failed_when: ferryman_certificate.rc not in [0, 5]
  when: not (ansible_check_mode and ferryman_configured is changed)

- name: Enrol the hosts that have no certificate
  when: not ansible_check_mode
  vars:
    checked: >-
      {{ ferryman_hosts | map('extract', hostvars) | selectattr('ferryman_certificate.rc', 'defined')
         | map(attribute='inventory_hostname') | list }}
    members: >-
      {{ checked | map('extract', hostvars) | selectattr('ferryman_certificate.rc', 'eq', 0)
         | map(attribute='inventory_hostname') | list }}
    newcomers: >-
      {{ checked | map('extract', hostvars) | selectattr('ferryman_certificate.rc', 'eq', 5) | list | length }}
    sponsor: "{{ members | first | default(ferryman_hosts[0]) }}"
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
      when: ferryman_certificate is changed and inventory_hostname == sponsor
      changed_when: true

    - name: Start the members' agents
      ansible.builtin.systemd: {name: ferryman, state: started, enabled: true}
      when: not joins

    - name: Create a join token
      ansible.builtin.command:
        argv: [ferryman, certs, token, --ttl, 10m, --timeout, 2m, --node, "{{ inventory_hostname }}"]
      delegate_to: "{{ sponsor }}"
      register: ferryman_token
      when: joins
      changed_when: true
      no_log: true

    - name: Join the cluster
      ansible.builtin.command:
        argv: [runuser, -u, "{{ ferryman_user.stdout }}", --, ferryman, join]
        stdin: "{{ ferryman_token.stdout }}"
      when: joins
      changed_when: true
      no_log: true

- name: Start the agent
  ansible.builtin.systemd: {name: ferryman, state: started, enabled: true}
