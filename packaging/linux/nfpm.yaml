# tools/release.py runs nfpm with this file in a folder that contains the sources named here
name: symphony-doctor
arch: ${ARCHITECTURE}
version: ${VERSION}
maintainer: The symphony-doctor authors
description: Finds out what is wrong with a Symphony cluster, root cause first, and says what repairs it.
license: Apache-2.0
section: admin
contents:
  - {src: symphony-doctor, dst: /usr/bin/symphony-doctor, file_info: {mode: 0755}}
  - {src: man, dst: /usr/share/man/man1, type: tree}
  - {src: completion.bash, dst: /usr/share/bash-completion/completions/symphony-doctor}
  - {src: completion.fish, dst: /usr/share/fish/vendor_completions.d/symphony-doctor.fish}
  - {src: completion.zsh, dst: /usr/share/zsh/vendor-completions/_symphony-doctor, packager: deb}
  - {src: completion.zsh, dst: /usr/share/zsh/site-functions/_symphony-doctor, packager: rpm}
  - {src: symphony-doctor.service, dst: /usr/lib/systemd/system/symphony-doctor.service}
  - {src: symphony-doctor.timer, dst: /usr/lib/systemd/system/symphony-doctor.timer}
  - {src: symphony-doctor-backup.service, dst: /usr/lib/systemd/system/symphony-doctor-backup.service}
  - {src: symphony-doctor-backup.timer, dst: /usr/lib/systemd/system/symphony-doctor-backup.timer}
  - {src: LICENSE, dst: /usr/share/doc/symphony-doctor/copyright}
  - {src: default, dst: /etc/default/symphony-doctor, type: config|noreplace}
rpm:
  buildhost: localhost # not the name of the machine, so that the same commit gives the same bytes
overrides:
  deb:
    depends: ["libc6 (>= 2.28)"]
    recommends: [openssh-client]
  rpm:
    depends: ["glibc >= 2.28"]
    recommends: [openssh-clients]
