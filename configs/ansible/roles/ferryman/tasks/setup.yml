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
