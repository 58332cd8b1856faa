- ansible.builtin.import_tasks: ../ready.yml

- name: Read the versions
  ansible.builtin.shell: "{{ item }}"
  loop:
    - "{{ package.installed_version }}"
    - /usr/bin/fanoutctl version --server unix:{{ data_dir | quote }}/fanoutd.sock --output json
    - /usr/bin/fanoutd --version
  register: versions
  changed_when: false

- name: Check that the package was accepted
  ansible.builtin.fail:
    msg: >-
      The site has kept {{ versions.results[0].stdout }}, which is newer than {{ offered.stdout }}.
      To go back, follow docs/upgrade.md.
  when: versions.results[0].stdout != offered.stdout

# The package starts a newer build instead of its own agent, if one has come through the tree.
- name: Look for the running version among the builds from the tree
  ansible.builtin.command: grep -qsF {{ running | to_json | quote }} {{ data_dir | quote }}/versions/state.json
  when: running != packaged
  register: tree_builds
  changed_when: false
  failed_when: false

- name: Check that the new agent runs
  ansible.builtin.fail:
    msg: >-
      The running agent's version is {{ running }}, and not {{ packaged }}.
      Remove /usr/local/bin/fanoutd if it exists, and run "systemctl reload fanoutd && systemctl restart fanoutd".
      The reload checks the configuration. {{ installation.stderr | default('') }}
  when: running != packaged and tree_builds.rc != 0

# The versions are also equal if an earlier build of this version still runs.
- name: Check that the service runs the installed build
  ansible.builtin.shell: |
    process=/proc/$(systemctl show --property MainPID --value fanoutd)
    grep -qsx fanoutd "$process/comm" || exit 0 # Your own unit may start the agent through another program.
    if [ "$(sha256sum <"$process/exe")" != "$(sha256sum </usr/bin/fanoutd)" ]; then
      echo "Process ${process#/proc/} is another build of the agent. Remove /usr/local/bin/fanoutd if it exists," \
        "and run: systemctl reload fanoutd && systemctl restart fanoutd" >&2
      exit 1
    fi
  when: running == packaged
  changed_when: false

- name: Count the site as upgraded
  ansible.builtin.group_by: {key: fanout_upgraded}
  changed_when: false
