- name: Find the architecture and the package manager
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", platform, pkg_mgr, python]

- name: Read the installed version
  ansible.builtin.shell: "{{ package.installed_version }}"
  register: installed
  changed_when: false
