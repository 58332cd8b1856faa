- name: Upgrade one member of each group
  vars:
    others: "{{ members | reject('eq', inventory_hostname) | list }}"
    ready_others: "{{ other.results | default([]) | selectattr('rc', 'defined') | rejectattr('rc') | list }}"
    others_are_ready: "{{ ready_others | length == others | length }}"
  block:
    # This comes first, because the answers of the other members would be stale after a long wait.
    - name: Wait for the package manager's lock
      ansible.builtin.shell: "{{ with_lock }} true"
      changed_when: false

    # If another member is down, this restart could cost the group its majority.
    - name: Check that the other members are ready
      ansible.builtin.command: fanoutd --config {{ config }} --ready
      delegate_to: "{{ item }}"
      loop: "{{ others }}"
      register: other
      until: other is succeeded
      retries: "{{ wait_retries }}"
      delay: 2
      changed_when: false
      ignore_errors: true
      ignore_unreachable: true

    - name: Hold the group if they are not
      ansible.builtin.group_by: {key: fanout_held}
      when: not others_are_ready
      changed_when: false

    - name: Install the package, which restarts the agent
      # The installation has its full time, even if the lock comes at the last moment.
      # 0.7.0 refuses raft.maxFeatureLevel. So the key is set only now, and is removed if that version stays.
      ansible.builtin.shell: |
        {% if limits_level %}
        {{ limit_level }} {{ fanout_max_feature_level }} || exit
        remove_unknown_limit() {
          if /usr/bin/fanoutd --config {{ config }} --check 2>&1 | grep -q 'unknown key raft.maxFeatureLevel'; then
            {{ limit_level }} 0
          fi
        }
        trap remove_unknown_limit EXIT
        {% endif %}
        timeout {{ 2 * (wait_seconds | int) }} {{ with_lock }} {{ package.reinstall if same_version else package.install }}
      when: others_are_ready
      register: installation

    - ansible.builtin.import_tasks: verify.yml
      when: installation is not skipped
  rescue:
    - ansible.builtin.import_tasks: failure.yml
