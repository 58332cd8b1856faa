# Makes SSH notice a dead link. An ansible.cfg would apply in one directory only, and would hide the user's own.
# So these tasks append to the user's settings. The extra arguments come last, and SSH takes an option's first value.
- name: Read Ansible's settings for SSH
  vars:
    names: [ssh_extra_args, sftp_extra_args, scp_extra_args, control_path_dir]
    # Without these, the lookup would return the variables of the first site.
    ansible_ssh_extra_args: null
    ansible_sftp_extra_args: null
    ansible_scp_extra_args: null
    ansible_control_path_dir: null
  ansible.builtin.set_fact:
    ssh_settings: "{{ dict(names | zip(query('config', *names, plugin_type='connection', plugin_name='ssh'))) }}"
  run_once: true

# Tasks are also delegated to sites outside of --limit.
- name: Add a keepalive to the settings of each site
  vars:
    keepalive: -o ServerAliveInterval=15
  ansible.builtin.set_fact:
    ansible_ssh_extra_args: "{{ hostvars[item].ansible_ssh_extra_args | default(ssh_settings.ssh_extra_args) }} {{ keepalive }}"
    ansible_sftp_extra_args: "{{ hostvars[item].ansible_sftp_extra_args | default(ssh_settings.sftp_extra_args) }} {{ keepalive }}"
    ansible_scp_extra_args: "{{ hostvars[item].ansible_scp_extra_args | default(ssh_settings.scp_extra_args) }} {{ keepalive }}"
    # A connection that another command has left open has no keepalive, so it must not be reused.
    ansible_control_path_dir: "{{ hostvars[item].ansible_control_path_dir | default(ssh_settings.control_path_dir) }}/fanout"
    has_keepalive: true
  delegate_to: "{{ item }}"
  delegate_facts: true
  loop: "{{ sites }}"
  when: hostvars[item].has_keepalive is not defined
  run_once: true
