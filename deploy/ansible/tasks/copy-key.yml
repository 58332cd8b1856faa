# The copy is not in /etc/fanout, because the agent could change it there before root installs it.
- name: Copy the key for upgrades
  when: fanout_upgrade_key is defined
  block:
    - name: Create the directory of the key
      ansible.builtin.file: {path: "{{ cache }}", state: directory, owner: root, mode: "0755"}

    - name: Copy the key
      ansible.builtin.copy:
        content: "{% for key in upgrade_keys %}{{ key }}\n{% endfor %}"
        dest: "{{ upgrade_key_file }}"
        owner: root
        mode: "0644"
