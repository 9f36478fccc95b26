# The cluster's name. It is required.
ferryman_cluster: ""

# All nodes of the cluster, as inventory names. They are also the nodes' names.
ferryman_hosts: "{{ groups[ferryman_cluster] }}"

# The name or IP address at which the other nodes reach this host.
ferryman_address: "{{ inventory_hostname }}"

# A .deb file on the control node. If it is empty, apt installs the package "ferryman".
ferryman_package: ""

# Settings of agent.yaml, such as source and database. The role supplies node and join.
ferryman_config: {}

# Flags for `ferryman quickstart`, such as [--engine, postgresql]. If there are any, that command
# configures the database and passes on the secrets, and ferryman_config must not name an engine.
ferryman_quickstart: []

# Files for /etc/ferryman that only root and the agent may read, as name: content.
ferryman_files: {}
