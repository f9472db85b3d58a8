# Contents of the .deb and the .rpm. `build` generates some of the files, and fills in the @VALUES@.
name: cairn
version: "@VERSION@"
release: "@RELEASE@"
arch: "@ARCH@"
section: admin
maintainer: The Cairn project
license: Apache-2.0
description: |-
  Replicated checkpoint store
  An application saves a file or a directory under a name, and Cairn keeps
  verified copies on other nodes. If the machine fails, the application resumes
  on another one. This package has the node, the client, their systemd units and
  a Pacemaker agent.
umask: 0o022

# /etc/cairn/cairnd.toml is not listed. Every machine edits it, so dpkg would ask about it whenever the example changes.
# postinstall creates it once.
contents:
  - { src: bin/*, dst: /usr/bin/ }
  - { src: deploy/package/cairn-setup, dst: /usr/sbin/ }
  - { src: deploy/systemd/*.service, dst: /usr/lib/systemd/system/ }
  - { src: deploy/systemd/*.socket, dst: /usr/lib/systemd/system/ }
  - { src: deploy/systemd/cairn.preset, dst: /usr/lib/systemd/system-preset/80-cairn.preset }
  - { src: deploy/systemd/sysusers.conf, dst: /usr/lib/sysusers.d/cairn.conf }
  - { dst: /usr/share/cairn, type: dir }
  - { src: deploy/systemd/mount.conf, dst: /usr/share/cairn/ }
  - { src: deploy/ocf/cairn, dst: /usr/lib/ocf/resource.d/cairn/ }
  - { dst: /usr/lib/ocf/resource.d/cairn, type: dir }
  - { src: deploy/package/needrestart.conf, dst: /etc/needrestart/conf.d/cairn.conf, type: config|noreplace }
  - { dst: /etc/cairn, type: dir }
  - { dst: /etc/cairn/run, type: dir }

  - { src: bash/*, dst: /usr/share/bash-completion/completions/ }
  - { src: fish/*, dst: /usr/share/fish/vendor_completions.d/ }
  - { src: zsh/*, dst: /usr/share/zsh/vendor-completions/, packager: deb }
  - { src: zsh/*, dst: /usr/share/zsh/site-functions/, packager: rpm }

  - { src: man/*, dst: /usr/share/man/man1/ }
  - { src: deploy/package/cairn-setup.8.gz, dst: /usr/share/man/man8/ }
  - { dst: /usr/share/doc/cairn, type: dir }
  - { src: docs/*, dst: /usr/share/doc/cairn/ }
  - { src: flat/*.md, dst: /usr/share/doc/cairn/ }
  - { src: LICENSE, dst: /usr/share/doc/cairn/copyright, packager: deb }
  - { dst: /usr/share/licenses/cairn, type: dir, packager: rpm }
  - { src: LICENSE, dst: /usr/share/licenses/cairn/LICENSE, type: license, packager: rpm }

scripts:
  postinstall: deploy/package/postinstall
  preremove: deploy/package/preremove
  postremove: deploy/package/postremove

# For global storage in an object store, and for the mount of `cairn run --sync`.
recommends: [ca-certificates, fuse3]
overrides:
  deb:
    depends:
      - libc6 (>= @GLIBC@)
      - libgcc-s1
      # The standalone program comes first, so that a machine without systemd does not get it.
      - systemd-standalone-sysusers | systemd (>= 247)
  rpm:
    depends:
      - libc.so.6(GLIBC_@GLIBC@)(64bit)
      - libgcc_s.so.1()(64bit)
      - /usr/bin/systemd-sysusers
