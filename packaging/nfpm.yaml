# The contents of the packages. packaging/build sets the variables and fills ${STAGE}.
# Format: https://nfpm.goreleaser.com
name: ferryman
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: database
priority: optional
maintainer: Ferryman maintainers <maintainers@ferryman.example>
description: |
  High availability and rolling upgrades for PostgreSQL, Redis and NDB
  Ferryman is a sidecar agent for database clusters on virtual machines and
  bare metal. One agent runs next to each database server. The agents read a
  desired state and move the cluster towards it one safe step at a time: they
  scale it, replace failed hosts, fail over the primary, and perform rolling
  upgrades.
license: Apache-2.0

contents:
  - {src: "${STAGE}/ferryman", expand: true, dst: /usr/bin/ferryman, file_info: {mode: 0755}}

  - {src: configs/agent.yaml, dst: /etc/ferryman/agent.yaml, type: config|noreplace, file_info: {mode: 0640}}
  - {src: packaging/etc/default, dst: /etc/default/ferryman, type: config|noreplace, file_info: {mode: 0644}}
  - {dst: /etc/ferryman, type: dir, file_info: {mode: 0750}}
  - {dst: /etc/ferryman/agent.d, type: dir, file_info: {mode: 0750}}

  - {src: packaging/systemd/*.service, dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: packaging/systemd/install-rpm.conf, dst: /usr/lib/systemd/system/ferryman-install@.service.d/rpm.conf, packager: rpm, file_info: {mode: 0644}}
  - {src: packaging/etc/policy-rc.d, dst: /usr/lib/ferryman/policy-rc.d, file_info: {mode: 0755}}
  - {src: configs/hosts/update-apt, dst: /usr/lib/ferryman/host-update, packager: deb, file_info: {mode: 0755}}
  - {src: configs/hosts/update-dnf, dst: /usr/lib/ferryman/host-update, packager: rpm, file_info: {mode: 0755}}
  - {src: packaging/etc/check-removal, dst: /usr/lib/ferryman/check-removal, packager: deb, file_info: {mode: 0755}}
  - {src: packaging/etc/pg_dropcluster, dst: /usr/lib/ferryman/pg_dropcluster, packager: deb, file_info: {mode: 0755}}
  - {src: packaging/etc/apt.conf, dst: /etc/apt/apt.conf.d/60ferryman, packager: deb, type: config|noreplace, file_info: {mode: 0644}}
  - {src: packaging/etc/host.rules, dst: /usr/share/polkit-1/rules.d/ferryman-host.rules, file_info: {mode: 0644}}
  - {src: packaging/etc/sysusers.conf, dst: /usr/lib/sysusers.d/ferryman.conf, file_info: {mode: 0644}}
  - {src: packaging/etc/tmpfiles.conf, dst: /usr/lib/tmpfiles.d/ferryman.conf, file_info: {mode: 0644}}
  - {src: packaging/etc/needrestart.conf, dst: /etc/needrestart/conf.d/ferryman.conf, type: config|noreplace, file_info: {mode: 0644}}

  - {src: "${STAGE}/man/ferryman.1.gz", expand: true, dst: /usr/share/man/man1/ferryman.1.gz, file_info: {mode: 0644}}
  - {src: "${STAGE}/man/ferryman-agent.yaml.5.gz", expand: true, dst: /usr/share/man/man5/ferryman-agent.yaml.5.gz, file_info: {mode: 0644}}
  - {src: "${STAGE}/man/ferryman-service.8.gz", expand: true, dst: /usr/share/man/man8/ferryman-service.8.gz, file_info: {mode: 0644}}
  - {src: "${STAGE}/completion/bash", expand: true, dst: /usr/share/bash-completion/completions/ferryman, file_info: {mode: 0644}}
  - {src: "${STAGE}/completion/zsh", expand: true, dst: /usr/share/zsh/vendor-completions/_ferryman, packager: deb, file_info: {mode: 0644}}
  - {src: "${STAGE}/completion/zsh", expand: true, dst: /usr/share/zsh/site-functions/_ferryman, packager: rpm, file_info: {mode: 0644}}
  - {src: "${STAGE}/completion/zsh", expand: true, dst: /usr/share/zsh/site-functions/_ferryman, packager: apk, file_info: {mode: 0644}}
  - {src: "${STAGE}/completion/zsh", expand: true, dst: /usr/share/zsh/site-functions/_ferryman, packager: archlinux, file_info: {mode: 0644}}
  - {src: "${STAGE}/completion/fish", expand: true, dst: /usr/share/fish/vendor_completions.d/ferryman.fish, file_info: {mode: 0644}}

  - {src: packaging/etc/lintian, dst: /usr/share/lintian/overrides/ferryman, packager: deb, file_info: {mode: 0644}}
  - {src: "${STAGE}/manual", expand: true, dst: /usr/share/doc/ferryman, type: tree}
  - {src: LICENSE, dst: /usr/share/licenses/ferryman/LICENSE, packager: rpm, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/licenses/ferryman/LICENSE, packager: apk, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/licenses/ferryman/LICENSE, packager: archlinux, file_info: {mode: 0644}}

scripts:
  postinstall: packaging/scripts/postinst
  preremove: packaging/scripts/prerm
  postremove: packaging/scripts/postrm
deb:
  triggers: {interest_noawait: [/usr/bin/pg_ctlcluster]} # postinst diverts pg_dropcluster
apk:
  scripts: {postupgrade: packaging/scripts/postinst}
archlinux:
  scripts: {postupgrade: packaging/scripts/postinst}
rpm:
  group: Applications/Databases
  summary: High availability and rolling upgrades for PostgreSQL, Redis and NDB
overrides:
  deb:
    depends: [systemd]
    recommends: [polkitd] # the older policykit-1 ignores .rules files
    suggests: [needrestart]
  rpm:
    recommends: [polkit]
