- name: Write the secret files
  ansible.builtin.copy:
    content: "{{ ferryman_files[item] }}"
    dest: /etc/ferryman/{{ item }}
    group: ferryman
    mode: "0640"
  loop: "{{ ferryman_files | list }}"
  no_log: true

- name: Write the configuration
  ansible.builtin.copy:
    content: "{{ generated | combine(ferryman_config, recursive=true) | to_nice_yaml(indent=2) }}"
    dest: /etc/ferryman/agent.d/50-ansible.yaml
    group: ferryman
    mode: "0640"
  vars:
    generated:
      node: {name: "{{ inventory_hostname }}", address: "{{ ferryman_address }}:7440"}
      join: >-
        [{% for host in ferryman_hosts %}"{{ hostvars[host].ferryman_address | default(host) }}:7440",{% endfor %}]
  register: ferryman_configured
  notify: Advise a rolling restart

# The commands read the configuration, which check mode has not written.
- name: Check the units and permissions
  ansible.builtin.command: ferryman setup --check
  register: ferryman_setup
  check_mode: false
  changed_when: ferryman_setup.rc == 5
  failed_when: ferryman_setup.rc not in [0, 5]
  when: not (ansible_check_mode and ferryman_configured is changed)

- name: Set up the units and permissions
  ansible.builtin.command: ferryman setup
  when: ferryman_setup is changed
  changed_when: true
  notify: Advise a rolling restart
