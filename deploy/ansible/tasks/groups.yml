- name: Read the group of each site
  ansible.builtin.set_fact:
    group_of: "{{ dict(sites | zip(sites | map('extract', hostvars, 'fanout_group'))) }}"
  run_once: true
