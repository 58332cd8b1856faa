- ansible.builtin.import_tasks: ../read-key.yml
- ansible.builtin.import_tasks: ../facts.yml
- ansible.builtin.import_tasks: ../copy.yml
- ansible.builtin.import_tasks: ../copy-key.yml

- name: Check the limit of the feature level
  ansible.builtin.assert:
    that: fanout_max_feature_level | string is match('(0|1[1-9]|[2-9][0-9])$')
    fail_msg: fanout_max_feature_level must be a feature level from 11 on, or 0 to remove the limit.
    quiet: true
  when: limits_level

- name: Copy the script that limits the feature level
  ansible.builtin.copy: {src: limit-level.py, dest: "{{ cache }}/limit-level.py", mode: "0644"}
  when: limits_level

- name: Read the new version
  ansible.builtin.command: "{{ package.file_version }}"
  register: offered
  changed_when: false

- name: Compare two builds of one version
  ansible.builtin.shell: "{{ package[item] }}"
  loop: [installed_build, file_build]
  when: same_version
  register: builds
  changed_when: false

# An agent that is down can't be saved, and the new package may be what repairs it.
- name: Save headquarters
  vars:
    backup: /var/backups/fanout/before-{{ offered.stdout }}{{ '-' ~ offered_build[:8] if same_version else '' }}.tar
  ansible.builtin.shell:
    cmd: |
      systemctl --quiet is-active fanoutd || exit 0
      mkdir -p {{ backup | dirname }} && fanoutctl backup {{ backup | quote }}
    creates: "{{ backup }}"
  when: not has_package and inventory_hostname in headquarters

- name: Check the configuration with the new program
  ansible.builtin.shell: |
    set -e
    trap 'rm -f {{ cache }}/fanoutd' EXIT
    {{ package.extract_agent }} >{{ cache }}/fanoutd
    test -s {{ cache }}/fanoutd
    chmod +x {{ cache }}/fanoutd
    {{ cache }}/fanoutd --config {{ config }} --check
  when: not has_package
  changed_when: false

# The new program does this, because the installed one may not know the flag.
- name: Install the key for upgrades
  ansible.builtin.shell: |
    set -e
    trap 'rm -f {{ cache }}/fanoutd' EXIT
    {{ package.extract_agent }} >{{ cache }}/fanoutd
    chmod +x {{ cache }}/fanoutd
    {{ cache }}/fanoutd join --site {{ inventory_hostname | quote }} --group {{ fanout_group | quote }} \
      --upgrade-key {{ upgrade_key_file }} --if-missing --no-start --output json
  when: fanout_upgrade_key is defined
  register: key_installation
  changed_when: key_installation.rc == 0 and (key_installation.stdout | from_json).changed

- name: Ask whether the agent is ready before its upgrade
  ansible.builtin.command: fanoutd --config {{ config }} --ready
  when: not has_package
  register: before
  changed_when: false
  failed_when: false

- name: Note the agents that are not
  ansible.builtin.group_by: {key: fanout_unready}
  when: before is not skipped and before.rc != 0
  changed_when: false

# With this check, a second run stops at the same failure as the first, and gives a bad package to no further site.
- name: Check the sites that already have the package
  ansible.builtin.include_tasks: verify.yml
  when: has_package

# The reload does not depend on a change, since an earlier run may have ended between the two commands.
- name: Change the limit of the feature level at those sites
  ansible.builtin.shell: "{{ limit_level }} {{ fanout_max_feature_level }} && systemctl reload fanoutd"
  when: limits_level and has_package
  register: limit
  changed_when: limit.stdout == 'changed'
