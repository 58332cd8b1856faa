# Ansible reports a dead link as a failure if it was waiting for sudo. Such a site leaves the play here, as unreachable.
- name: Check that the site is still reachable
  vars: {ansible_become: false}
  ansible.builtin.raw: "true"
  changed_when: false
  ignore_errors: true

- name: Count the site as failed
  ansible.builtin.group_by: {key: fanout_failed}
  changed_when: false
