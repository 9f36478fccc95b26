# Installs a PostgreSQL cluster for production on Debian hosts; see docs/fleet/automation.md.
#
#   ansible-playbook -i inventory.yml postgresql.yml
- name: Install the cluster orders
  hosts: orders
  gather_facts: false
  pre_tasks:
    - name: Install PostgreSQL
      ansible.builtin.apt:
        name: ["{{ postgresql_package | default('postgresql') }}", pgbackrest, polkitd]
        install_recommends: false
  roles:
    - role: ferryman
      ferryman_cluster: orders
      ferryman_quickstart: [--engine, postgresql]
      ferryman_config:
        node: {zone: "{{ zone }}"}
        database: {health_listen: ":8008"}
        telemetry: {listen: ":7442"}
        backups: {directories: ["{{ backup_directory | default('/mnt/backups') }}"]}
