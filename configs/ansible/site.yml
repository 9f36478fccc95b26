# Installs a Redis cluster on three Debian hosts; see docs/fleet/automation.md.
#
#   ansible-playbook -i inventory.yml site.yml -e @secrets.yml
#
# secrets.yml sets database_password and api_token.
- name: Install the cluster orders
  hosts: orders
  gather_facts: false
  pre_tasks:
    - name: Install Redis
      ansible.builtin.apt:
        name: [redis-server, polkitd]
        install_recommends: false
        policy_rc_d: 101 # Ferryman starts it
  roles:
    - role: ferryman
      ferryman_cluster: orders
      ferryman_files:
        password: "{{ database_password }}"
        api-token: "{{ api_token }}"
      ferryman_config:
        source:
          url: "{{ api_server }}/clusters/orders"
          token_file: /etc/ferryman/api-token
        database:
          engine: redis
          address: "{{ ferryman_address }}:6379"
          data_dir: /var/lib/redis
          password_file: /etc/ferryman/password
          supervisor: systemd
          unit: redis-server.service
