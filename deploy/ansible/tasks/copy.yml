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

# RPM 6 installs only packages whose key it knows.
- name: Let rpm trust the key of the package
  when: fanout_signing_key is defined and ansible_facts.pkg_mgr != 'apt'
  block:
    - name: Copy the key of the package
      ansible.builtin.copy: {src: "{{ fanout_signing_key }}", dest: "{{ cache }}/signing.pub.asc", mode: "0644"}

    - name: Import the key of the package
      ansible.builtin.rpm_key: {key: "{{ cache }}/signing.pub.asc"}
