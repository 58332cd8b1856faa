# What the .deb and .rpm packages have. "make package" runs nfpm with it, and sets the variables.
name: fanout
arch: ${ARCH}
platform: linux
version: ${PACKAGE_VERSION}
version_schema: none
section: admin
priority: optional
maintainer: fanout maintainers <https://github.com/fanout-io/fanout/issues>
homepage: https://github.com/fanout-io/fanout
license: Apache-2.0
description: |
  Keeps the container registries of many regions equal
  An agent, fanoutd, runs beside each registry. Images are pushed once at
  headquarters, and reach every registry over slow links that break.
umask: 0o022
contents:
- {src: "${DIST}/linux-${ARCH}/fanoutd", dst: /usr/bin/fanoutd, expand: true, file_info: {mode: 0755}}
- {src: "${DIST}/linux-${ARCH}/fanoutctl", dst: /usr/bin/fanoutctl, expand: true, file_info: {mode: 0755}}
- {src: deploy/fanoutd.service, dst: /usr/lib/systemd/system/fanoutd.service, file_info: {mode: 0644}}
- {src: deploy/fanout-backup.service, dst: /usr/lib/systemd/system/fanout-backup.service, file_info: {mode: 0644}}
- {src: deploy/fanout-backup.timer, dst: /usr/lib/systemd/system/fanout-backup.timer, file_info: {mode: 0644}}
- {dst: /etc/fanout, type: dir, file_info: {mode: 0700, owner: fanout, group: fanout}}
# The agent starts once there is a fanoutd.yaml beside it.
- {src: deploy/fanoutd.yaml, dst: /etc/fanout/fanoutd.sample.yaml, type: config|noreplace, file_info: {mode: 0600, owner: fanout, group: fanout}}
- {src: "${DIST}/completions/fanoutctl.bash", dst: /usr/share/bash-completion/completions/fanoutctl, expand: true, file_info: {mode: 0644}}
- {src: "${DIST}/completions/fanoutctl.fish", dst: /usr/share/fish/vendor_completions.d/fanoutctl.fish, expand: true, file_info: {mode: 0644}}
- {src: "${DIST}/completions/fanoutctl.zsh", dst: /usr/share/zsh/vendor-completions/_fanoutctl, expand: true, packager: deb, file_info: {mode: 0644}}
- {src: "${DIST}/completions/fanoutctl.zsh", dst: /usr/share/zsh/site-functions/_fanoutctl, expand: true, packager: rpm, file_info: {mode: 0644}}
- {src: "${DIST}/licenses.txt", dst: /usr/share/doc/fanout/copyright, expand: true, file_info: {mode: 0644}}
- {src: "${DIST}/fanout.spdx.json", dst: /usr/share/doc/fanout/fanout.spdx.json, expand: true, file_info: {mode: 0644}}
# Messages name pages such as docs/operate/backup.md. MANUAL is a copy whose links work without the source code.
- {src: "${MANUAL}docs", dst: /usr/share/doc/fanout/docs, expand: true, file_info: {mode: 0644}}
- {src: "${MANUAL}README.md", dst: /usr/share/doc/fanout/README.md, expand: true, file_info: {mode: 0644}}
- {src: "${MANUAL}README.zh-CN.md", dst: /usr/share/doc/fanout/README.zh-CN.md, expand: true, file_info: {mode: 0644}}
- {src: "${MANUAL}CHANGELOG.md", dst: /usr/share/doc/fanout/CHANGELOG.md, expand: true, file_info: {mode: 0644}}
- {src: "${MANUAL}SECURITY.md", dst: /usr/share/doc/fanout/SECURITY.md, expand: true, file_info: {mode: 0644}}
- {src: "${MANUAL}CONTRIBUTING.md", dst: /usr/share/doc/fanout/CONTRIBUTING.md, expand: true, file_info: {mode: 0644}}
- {src: LICENSE, dst: /usr/share/doc/fanout/LICENSE, file_info: {mode: 0644}}
# The examples that the manual links to.
- {src: deploy/ansible, dst: /usr/share/doc/fanout/deploy/ansible, file_info: {mode: 0644}}
- {src: deploy/apply-settings.sh, dst: /usr/share/doc/fanout/deploy/apply-settings.sh, file_info: {mode: 0755}}
- {src: deploy/compose, dst: /usr/share/doc/fanout/deploy/compose, file_info: {mode: 0644}}
- {src: deploy/compose.yaml, dst: /usr/share/doc/fanout/deploy/compose.yaml, file_info: {mode: 0644}}
- {src: deploy/fabric, dst: /usr/share/doc/fanout/deploy/fabric, file_info: {mode: 0644}}
- {src: deploy/fanoutd.yaml, dst: /usr/share/doc/fanout/deploy/fanoutd.yaml, file_info: {mode: 0644}}
- {src: deploy/grafana, dst: /usr/share/doc/fanout/deploy/grafana, file_info: {mode: 0644}}
- {src: deploy/haproxy, dst: /usr/share/doc/fanout/deploy/haproxy, file_info: {mode: 0644}}
- {src: deploy/helm/fanout, dst: /usr/share/doc/fanout/deploy/helm/fanout, file_info: {mode: 0644}}
- {src: deploy/prometheus/fanout.rules.yml, dst: /usr/share/doc/fanout/deploy/prometheus/fanout.rules.yml, file_info: {mode: 0644}}
scripts:
  preinstall: deploy/packages/preinstall.sh
  postinstall: deploy/packages/postinstall.sh
  preremove: deploy/packages/preremove.sh
  postremove: deploy/packages/postremove.sh
overrides:
  deb:
    recommends: [ca-certificates]
  rpm:
    depends: [/usr/sbin/useradd]
    recommends: [ca-certificates]
deb:
  predepends: [passwd]
rpm:
  buildhost: localhost # the same for everybody, so that the package is
  signature:
    key_file: ${RPM_KEY} # the package is not signed if that is empty
