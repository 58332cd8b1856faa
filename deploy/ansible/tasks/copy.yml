- name: Copy the package
  vars:
    pattern: "{{ fanout_dist | default(playbook_dir ~ '/../../dist') }}/{{ package.source }}"
    found: "{{ query('fileglob', pattern) }}"
  block:
    - name: Find the package
      ansible.builtin.fail:
        msg: "{{ found | length }} files match {{ pattern }}, and one is needed. Run make package, or set fanout_dist."
      when: found | length != 1

    - name: Create its directory
      ansible.builtin.file: {path: "{{ cache }}", state: directory, mode: "0755"}

    - name: Copy the package
      ansible.builtin.copy: {src: "{{ found[0] }}", dest: "{{ package.file }}", mode: "0644"}

    - name: Copy the script that waits for the package manager
      ansible.builtin.copy: {src: with-lock.py, dest: "{{ cache }}/with-lock.py", mode: "0644"}
