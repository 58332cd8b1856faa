# bash reads each command from stdin, and printf is built into it. So no secret is in a file or in a process's arguments.
- name: Make the robots follow the accounts
  vars:
    secrets: "{{ fanout_pull_secrets | default({}, true) }}"
    wanted: "{{ (planned.stdout | from_json).wantedPullAccounts | default([]) }}"
    follows_private: "{{ fanout_follow_private | default(false) | bool and inventory_hostname not in headquarters }}"
    harbor_setup: >-
      timeout {{ wait_seconds }} fanoutctl harbor setup --url {{ fanout_registry | quote }} --output json
      --username {{ fanout_harbor_username | default('admin') | quote }}
      --password-file <(printf %s {{ fanout_harbor_password | quote }})
      {{ '--follow-private' if follows_private | bool else '' }}
  block:
    - name: Ask which accounts this Harbor needs
      ansible.builtin.command: {cmd: bash, stdin: "{{ harbor_setup }} --dry-run"}
      register: planned
      changed_when: false
      no_log: true

    - name: Set up, rotate and revoke the robots
      ansible.builtin.command:
        cmd: bash
        stdin: >-
          {{ harbor_setup }}
          {% for name in wanted if name in secrets %}
          --pull-account {{ name | quote }} --pull-secret-file <(printf %s {{ secrets[name] | quote }})
          {% endfor %}
      register: robots
      changed_when: robots.rc == 0 and (robots.stdout | from_json).changed
      # Members that share a Harbor may create or delete the same robot at once.
      until: robots is succeeded
      retries: 2
      delay: 2
      no_log: true

    - name: Name the accounts without a secret
      vars:
        lacking: "{{ wanted | reject('in', secrets) | list }}"
      ansible.builtin.debug:
        msg: "Warning: fanout_pull_secrets has no secret for {{ lacking | join(', ') }}."
      when: lacking | length > 0

    - name: Show the notes of the setup
      ansible.builtin.debug:
        msg: "{{ (robots.stdout | from_json).notes }}"
      when: (robots.stdout | from_json).notes is defined
  rescue:
    # The wrong secret of one account must not keep the robot of a revoked one alive.
    - name: Only revoke
      ansible.builtin.command: {cmd: bash, stdin: "{{ harbor_setup }}"}
      when: planned is succeeded
      register: revoked
      changed_when: revoked.rc == 0 and (revoked.stdout | from_json).changed
      failed_when: false
      no_log: true

    - ansible.builtin.import_tasks: explain.yml
