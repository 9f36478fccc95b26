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
    content: "{{ ({} if ferryman_quickstart else generated) | combine(ferryman_config, recursive=true) | to_nice_yaml(indent=2) }}"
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
