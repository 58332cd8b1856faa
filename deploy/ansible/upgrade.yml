# Follows the steps of docs/upgrade.md, in batches. A failure stops it, and an unreachable site does not.
# See docs/install/ansible.md.
- name: Upgrade fanout
  hosts: fanout
  become: true
  gather_facts: false
  # The batches depend on these two defaults, which the user's ansible.cfg may change.
  strategy: linear
  any_errors_fatal: false
  vars_files: [vars/main.yml, vars/upgrade.yml]
  tasks:
    - name: Check the sizes of the batches
      ansible.builtin.assert:
        that:
          - batch_sizes is sequence and batch_sizes | length > 0
          - batch_sizes | select('integer') | select('gt', 0) | list == batch_sizes
        fail_msg: fanout_batch_sizes must be a list of positive numbers, such as [3, 10, 50].
        quiet: true
      run_once: true

    # A playbook can't set the number of forks.
    - name: Compare the batches with Ansible's forks
      ansible.builtin.debug:
        msg: Ansible works on only {{ ansible_forks }} sites at a time. To go faster, add --forks {{ batch_sizes | max }}.
      when: ansible_forks < [batch_sizes | max, ansible_play_hosts_all | length] | min
      run_once: true

    - ansible.builtin.import_tasks: tasks/groups.yml
    - ansible.builtin.import_tasks: tasks/keepalive.yml

    - name: Prepare all sites
      block:
        - ansible.builtin.import_tasks: tasks/upgrade/prepare.yml
      rescue:
        - ansible.builtin.import_tasks: tasks/upgrade/failure.yml

    - name: Plan the batches
      ansible.builtin.set_fact:
        batches: "{{ (lookup('template', 'batches.j2') or '').splitlines() | select | list }}"
      run_once: true

    # With "serial", Ansible would stop at a batch in which all sites are unreachable.
    - name: Upgrade the batches
      ansible.builtin.include_tasks: tasks/upgrade/batch.yml
      loop: "{{ batches }}"
      loop_control: {loop_var: batch, index_var: batch_index}

    - name: Write the report
      ansible.builtin.set_fact:
        report:
          - "Upgraded: {{ upgraded_sites | length }} of {{ ansible_play_hosts_all | length }} sites"
          - "Failed: {{ failed_sites | sort | join(', ') or 'none' }}"
          - "Unreachable: {{ unreachable_sites | sort | join(', ') or 'none' }}"
          - "Held, because another member is unreachable or not ready: {{ held_sites | sort | join(', ') or 'none' }}"
          - "Not begun, because the upgrade has stopped: {{ waiting_sites | sort | join(', ') or 'none' }}"
      run_once: true

    - name: End with the report
      block:
        - name: Fail at the sites that are not upgraded
          ansible.builtin.fail:
            msg: >-
              {% if inventory_hostname in failed_sites %}The task '{{ ansible_failed_task.name }}' has failed above.
              {% else %}The site keeps its version, and the report below says why.
              {% endif %}Correct the cause, and run the playbook again.
          when: inventory_hostname not in upgraded_sites
      always:
        - name: Report the result
          ansible.builtin.debug: {var: report}
          run_once: true

        - name: Name a possible cause of unreachable sites
          vars:
            openssh_max_startups: 10
          ansible.builtin.debug:
            msg: >-
              If the unreachable sites are up and share a jump host, it may have refused so many logins at once.
              Set MaxStartups 100 in its sshd_config, or use --forks {{ openssh_max_startups }}.
          when: unreachable_sites | length > 0 and ansible_forks > openssh_max_startups
          run_once: true
