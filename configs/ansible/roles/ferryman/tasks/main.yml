- name: Check the variables
  ansible.builtin.assert:
    that: [ferryman_cluster != "", inventory_hostname in ferryman_hosts]
    fail_msg: Set ferryman_cluster, and put this host in the inventory group of that name.
    quiet: true

- name: Check the flags of the quick start
  ansible.builtin.assert:
    that: ferryman_quickstart | select('match', '--(adopt|replace-data)') | list | length == 0
    fail_msg: The role never adopts or replaces data; run `ferryman quickstart` on that host yourself.
    quiet: true

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ ferryman_package }}"
    dest: /var/cache/ferryman.deb
    mode: "0644"
  register: ferryman_copied
  when: ferryman_package != ""

- name: Install the package
  ansible.builtin.apt:
    deb: "{{ '/var/cache/ferryman.deb' if ferryman_package else omit }}"
    name: "{{ omit if ferryman_package else 'ferryman' }}"
    install_recommends: false
  register: ferryman_installed
  when: not (ansible_check_mode and ferryman_copied is changed)
  notify: Advise a rolling restart

# In check mode, the remaining tasks need the package to be there already.
- name: Configure and start the agent
  when: not (ansible_check_mode and (ferryman_copied is changed or ferryman_installed is changed))
  block:
    - name: Configure the host
      ansible.builtin.import_tasks: configure.yml
    - name: Check the membership
      ansible.builtin.import_tasks: member.yml
    - name: Set up the host
      ansible.builtin.import_tasks: setup.yml
      when: not (ferryman_quickstart and ferryman_certificate is changed)
    - name: Bootstrap or join the cluster
      ansible.builtin.import_tasks: cluster.yml
