# Makes the robots of all Harbors follow the pull accounts. A site that fails stops no other. See docs/install/ansible.md.
- name: Set up the pull accounts at the Harbors
  hosts: fanout
  become: true
  gather_facts: false
  vars_files: [vars/main.yml]
  vars:
    list_accounts: fanoutctl pull-account list --output json --server
  tasks:
    - ansible.builtin.import_tasks: tasks/groups.yml
    - ansible.builtin.import_tasks: tasks/keepalive.yml

    - name: Leave out the sites that have no Harbor
      ansible.builtin.meta: end_host
      when: skip_site | default(false) | bool or '://' not in fanout_registry | default('')

    - name: Name the registries without an administrator's password
      ansible.builtin.debug:
        msg: "Warning: {{ fanout_registry }} is left out. If it is a Harbor, set fanout_harbor_password."
      when: fanout_harbor_password is not defined

    - name: Leave them out
      ansible.builtin.meta: end_host
      when: fanout_harbor_password is not defined

    # With run_once, an unreachable member would end the play in spite of ignore_unreachable.
    - name: Ask the members of headquarters for the accounts
      ansible.builtin.command: >-
        {{ list_accounts }} unix:{{ hostvars[item].fanout_data_dir | default('/var/lib/fanoutd') | quote }}/fanoutd.sock
      delegate_to: "{{ item }}"
      loop: "{{ headquarters }}"
      when: inventory_hostname == ansible_play_hosts[0]
      register: asked
      changed_when: false
      failed_when: false
      ignore_unreachable: true

    - name: Keep their answers
      vars:
        answers: "{{ hostvars[ansible_play_hosts[0]].asked.results | selectattr('rc', 'defined') | rejectattr('rc') }}"
      ansible.builtin.set_fact:
        current_lists: "{{ answers | map(attribute='stdout') | map('from_json') | map(attribute='accounts') | list }}"

    # A site that is cut off does not know of a revocation. Its Harbor still follows what it knows.
    - name: Wait until the site knows these accounts
      ansible.builtin.command: "{{ list_accounts }} unix:{{ data_dir | quote }}/fanoutd.sock"
      when: current_lists | length > 0
      register: known
      until: known.rc | default(1) == 0 and (known.stdout | from_json).accounts in current_lists
      retries: "{{ [wait_retries | int, 30] | min }}"
      delay: 2
      changed_when: false
      ignore_errors: true

    - ansible.builtin.import_tasks: tasks/robots.yml

    - name: Check that headquarters has answered
      ansible.builtin.fail:
        msg: No member of headquarters has answered, so this Harbor may follow older accounts. Run the playbook again later.
      when: known is skipped

    - name: Check that the site knew the accounts
      ansible.builtin.fail:
        msg: >-
          The site has not confirmed the current pull accounts, so a revoked secret may still work at its Harbor.
          Start its agent or repair its link, and run the playbook again. {{ known.stderr | default('') }}
      when: known is failed
