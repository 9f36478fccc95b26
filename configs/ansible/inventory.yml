orders:
  hosts:
    n1: {ferryman_address: n1.example.com, ansible_host: n1.example.com, zone: a}
    n2: {ferryman_address: n2.example.com, ansible_host: n2.example.com, zone: b}
    n3: {ferryman_address: n3.example.com, ansible_host: n3.example.com, zone: c}
  vars:
    ansible_become: true
    api_server: https://api.example.com:7480
    ferryman_package: ferryman.deb
