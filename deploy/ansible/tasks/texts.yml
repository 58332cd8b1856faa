# It checks the variables that text_variables names. The message has no value, since that may be a secret.
- name: Check that texts are still texts
  vars:
    lost: "{{ lookup('template', 'lost-texts.j2').split() | unique }}"
  ansible.builtin.fail:
    msg: >-
      Ansible has read a number, a boolean or a time in {{ lost | join(', ') }},
      which can change a text such as 1.10, 0755 or no. Put each of them in quotes.
  when: lost | length > 0
