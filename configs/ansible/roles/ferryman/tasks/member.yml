# Before the quick start the configuration is incomplete, so the command fails.
- name: Check for a certificate
  ansible.builtin.command: ferryman join --check
  register: ferryman_certificate
  check_mode: false
  changed_when: ferryman_certificate.rc != 0
  failed_when: ferryman_certificate.rc not in [0, 5] and not ferryman_quickstart
  when: not (ansible_check_mode and ferryman_configured is changed)

# The dry run for a first host is the strictest: it refuses any data, also a replica's, and a member
# whose configuration is invalid.
- name: Make sure that the database is unused
  ansible.builtin.command:
    argv: "{{ ['ferryman', 'quickstart', ferryman_cluster, '--dry-run'] + ferryman_quickstart_flags }}"
  check_mode: false
  changed_when: false
  when: ferryman_quickstart | length > 0 and ferryman_certificate is changed

- name: Record whether the host is new
  ansible.builtin.set_fact:
    ferryman_new: "{{ ferryman_certificate is changed }}"
