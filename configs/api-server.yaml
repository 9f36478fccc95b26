# Configuration of the reference api-server:
#   ferryman api-server --config /etc/ferryman/api-server.yaml
#
# A line "#key: value" is an example of a setting that has no fixed default. All other
# lines show the default. Drop-in files in api-server.d/*.yaml are read after this file.
# Environment variables such as FERRYMAN_LISTEN override both.

# Address to listen on.
listen: 127.0.0.1:7480

# Desired state to serve. The file is watched for changes.
#file: /etc/ferryman/desired.yaml

# File with the bearer token that agents must present. If unset, there is no
# authentication.
#token_file: /etc/ferryman/api-token

# Directory of release tarballs to serve under /artefacts/.
#artefacts: /srv/ferryman/artefacts

# HTTPS settings. If unset, the server uses plain HTTP.
tls:
  # Server certificate file.
  #cert: /etc/ferryman/api-server.crt
  # Private key file.
  #key: /etc/ferryman/api-server.key

# How hosts are created and removed at the agents' request.
provisioner:
  # Provisioner: none, process (local agent processes, for demos) or exec.
  kind: none
  # With kind process: directory for the hosts. Defaults to hosts in the directory of
  # file.
  #base_dir: /var/lib/ferryman/hosts
  # With kind exec: path of the provisioning program.
  #exec: /usr/local/lib/ferryman/hosts

# Logging to standard error.
log:
  # Minimum level: debug, info, warn or error.
  level: info
  # Format: text or json.
  format: text
