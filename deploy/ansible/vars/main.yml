# What the playbooks derive from the inventory.

# Secrets go to a module through a pipe, and not through a temporary file.
ansible_pipelining: true

config: /etc/fanout/fanoutd.yaml
settings_file: /etc/fanout/ansible-settings.yaml
password_file: /etc/fanout/registry-password
cache: /var/cache/fanout
upgrade_key_file: "{{ cache }}/upgrade-key.pub"
data_dir: "{{ fanout_data_dir | default('/var/lib/fanoutd') }}"
wait_seconds: "{{ fanout_wait_seconds | default(600) }}"
wait_retries: "{{ wait_seconds | int // 2 }}"

# These lists also have the hosts outside of --limit.
sites: "{{ groups.fanout }}"
members: "{{ group_of | dict2items | selectattr('value', 'eq', fanout_group) | map(attribute='key') | list }}"
headquarters: "{{ group_of | dict2items | rejectattr('value', 'search', '/') | map(attribute='key') | list }}"

site_options:
  --site: "{{ inventory_hostname }}"
  --group: "{{ fanout_group }}"
  --host: "{{ fanout_host | default('') }}"
  --data-dir: "{{ data_dir }}"
  --registry: "{{ fanout_registry | default('') }}"
  --registry-host: "{{ fanout_registry_host | default('') }}"
  --registry-ca-file: "{{ fanout_registry_ca_file | default('') }}"
  --registry-username: "{{ fanout_registry_username | default('') }}"
  --registry-password-file: "{{ password_file if fanout_registry_password is defined else '' }}"
  --settings: "{{ settings_file if fanout_settings is defined else '' }}"
  --upgrade-key: "{{ upgrade_key_file if fanout_upgrade_key is defined else '' }}"
site_flags: >-
  {% for flag, value in site_options.items() if value %}{{ flag }} {{ value | quote }} {% endfor %}
  --if-missing --no-start --output json

# Runs the command after it as soon as the package manager is free.
with_lock: '{{ ansible_facts.python.executable | quote }} {{ cache }}/with-lock.py {{ wait_seconds | int }} "{{ package.lock }}"'

# Two builds can have the same version. installed_build and file_build print a checksum that tells them apart.
package: "{{ formats.deb if ansible_facts.pkg_mgr == 'apt' else formats.rpm }}"
formats:
  deb:
    source: "fanout_*_{{ ansible_facts.architecture | replace('x86_64', 'amd64') | replace('aarch64', 'arm64') }}.deb"
    file: "{{ cache }}/fanout.deb"
    # An install that was interrupted does not count.
    installed_version: dpkg-query --show --showformat '${db:Status-Status} ${Version}' fanout | sed -n 's/^installed //p'
    file_version: dpkg-deb --field {{ cache }}/fanout.deb Version
    # dpkg keeps no checksum of a whole package, so these two combine those of its files with its scripts.
    installed_build: |
      {
        dpkg-query --control-show fanout md5sums | grep '[ /]usr/' | cut -c 1-32 | sort
        for script in preinst postinst prerm postrm; do dpkg-query --control-show fanout $script; done
      } | sha256sum
    file_build: |
      {
        dpkg-deb --fsys-tarfile {{ cache }}/fanout.deb | tar -x --to-command md5sum ./usr | cut -c 1-32 | sort
        for script in preinst postinst prerm postrm; do dpkg-deb --info {{ cache }}/fanout.deb $script; done
      } | sha256sum
    lock: ${DPKG_ADMINDIR:-/var/lib/dpkg}/lock-frontend
    extract_agent: dpkg-deb --fsys-tarfile {{ cache }}/fanout.deb | tar -xO ./usr/bin/fanoutd
    install: dpkg --install --refuse-downgrade --force-confold {{ cache }}/fanout.deb
    reinstall: dpkg --install --refuse-downgrade --force-confold {{ cache }}/fanout.deb
  rpm:
    source: "fanout-*.{{ ansible_facts.architecture }}.rpm"
    file: "{{ cache }}/fanout.rpm"
    installed_version: if rpm --quiet --query fanout; then rpm --query --queryformat '%{VERSION}' fanout; fi
    file_version: rpm --query --queryformat '%{VERSION}' --package {{ cache }}/fanout.rpm
    installed_build: if rpm --quiet --query fanout; then rpm --query --queryformat '%{SHA256HEADER}' fanout; fi
    file_build: rpm --query --queryformat '%{SHA256HEADER}' --package {{ cache }}/fanout.rpm
    lock: $(rpm --eval '%{_rpmlock_path}')
    extract_agent: rpm2cpio {{ cache }}/fanout.rpm | cpio --extract --to-stdout '*usr/bin/fanoutd'
    install: rpm --upgrade {{ cache }}/fanout.rpm
    reinstall: rpm --reinstall {{ cache }}/fanout.rpm
