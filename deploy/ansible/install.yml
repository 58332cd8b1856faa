# Installs the sites of the inventory that do not exist yet. It never upgrades one. See docs/install/ansible.md.
- name: Install fanout
  hosts: fanout
  become: true
  gather_facts: false
  vars_files: [vars/main.yml, vars/keys.yml]
  tasks:
    - ansible.builtin.import_tasks: tasks/groups.yml
    - ansible.builtin.import_tasks: tasks/read-key.yml
    - ansible.builtin.import_tasks: tasks/keepalive.yml
    - ansible.builtin.import_tasks: tasks/facts.yml

    - name: Look for a site
      ansible.builtin.stat: {path: "{{ config }}"}
      register: configuration

    # A site that exists keeps its configuration.
    - ansible.builtin.import_tasks: tasks/texts.yml
      vars:
        text_variables:
          - fanout_group
          - fanout_settings
          - fanout_host
          - fanout_registry_host
          - fanout_registry_username
          - fanout_registry_password
          - fanout_harbor_username
          - fanout_harbor_password
      when: not configuration.stat.exists

    - name: Install a missing package
      when: not installed.stdout
      block:
        - ansible.builtin.import_tasks: tasks/copy.yml
        - name: Install the package
          ansible.builtin.shell: "{{ with_lock }} {{ package.install }}"
          register: installation

        # dpkg exits with 0 if it skips the package because a newer one is half installed.
        - name: Read the version again
          ansible.builtin.shell: "{{ package.installed_version }}"
          register: accepted
          changed_when: false

        - name: Check that the package was accepted
          ansible.builtin.fail:
            msg: The package was not installed. Finish or remove the earlier install. {{ installation.stderr }}
          when: not accepted.stdout

    - name: Write the further settings
      ansible.builtin.copy:
        content: "{{ fanout_settings | to_nice_yaml }}"
        dest: "{{ settings_file }}"
        owner: fanout
        mode: "0600"
      when: fanout_settings is defined
      no_log: true

    - name: Write the password of the registry
      ansible.builtin.copy:
        content: "{{ fanout_registry_password }}"
        dest: "{{ password_file }}"
        owner: fanout
        mode: "0600"
      when: fanout_registry_password is defined
      no_log: true

    - ansible.builtin.import_tasks: tasks/copy-key.yml

    - name: Sort the machines
      ansible.builtin.group_by:
        key: "{{ 'fanout_existing' if configuration.stat.exists else 'fanout_new' }}"
      changed_when: false

    # An empty first machine alone is no reason for a new fabric: it may replace one that was lost.
    - name: Create the fabric if all machines are known to be empty
      ansible.builtin.command: fanoutctl init {{ site_flags }}
      when:
        - inventory_hostname == headquarters[0]
        - groups.fanout_new | default([]) | length == sites | length
      register: founded

    - name: Compare the existing sites with the inventory
      ansible.builtin.command: fanoutd join --service {{ site_flags }}
      when: configuration.stat.exists
      register: compared
      changed_when: compared.rc == 0 and (compared.stdout | from_json).changed

    - name: Start the existing sites
      ansible.builtin.include_tasks: tasks/start.yml
      when: configuration.stat.exists or founded is changed

    # A parent joins before its children, and the members of a group join one after another.
    - name: Give each new site its round
      ansible.builtin.set_fact:
        join_round: "tier {{ '%02d' % fanout_group.count('/') }}, member {{ members.index(inventory_hostname) + 1 }}"
      when: not configuration.stat.exists and founded is skipped

    - name: List the rounds
      ansible.builtin.set_fact:
        rounds: "{{ ansible_play_hosts | map('extract', hostvars) | map(attribute='join_round', default='') | select | unique | sort }}"
      run_once: true

    - name: Find a member of headquarters that can create tokens
      when: rounds | length > 0
      block:
        # With run_once, an unreachable member would end the play in spite of ignore_unreachable.
        - name: Ask the members of headquarters
          ansible.builtin.command: fanoutd --config {{ config }} --ready
          delegate_to: "{{ item }}"
          loop: "{{ headquarters }}"
          when: inventory_hostname == ansible_play_hosts[0]
          register: asked
          changed_when: false
          failed_when: false
          ignore_unreachable: true

        - name: Choose the first that is ready
          vars:
            answers: "{{ hostvars[ansible_play_hosts[0]].asked.results | selectattr('rc', 'defined') }}"
          ansible.builtin.set_fact:
            issuer: "{{ answers | rejectattr('rc') | map(attribute='item') | first | default('') }}"

        - name: Stop without headquarters
          ansible.builtin.fail:
            msg: >-
              No member of headquarters is ready. Start one, or restore its backup. A new fabric is created only if
              the run reaches all machines of the inventory, without --limit, and none of them is a site.
          when: not issuer
          run_once: true

    - name: Let the new sites join
      ansible.builtin.include_tasks: tasks/round.yml
      loop: "{{ rounds }}"
      loop_control: {loop_var: current_round}

    - name: Turn on the daily backup of headquarters
      ansible.builtin.systemd: {name: fanout-backup.timer, enabled: true, state: started}
      when: inventory_hostname in headquarters

- name: Set up the pull accounts, if the inventory asks for them
  ansible.builtin.import_playbook: pull-accounts.yml
  vars:
    skip_site: "{{ not query('varnames', '^fanout_(pull_secrets|follow_private)$') }}"
