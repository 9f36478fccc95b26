ferryman_quickstart_flags: "{{ ['--name', inventory_hostname, '--address', ferryman_address] + ferryman_quickstart }}"
