# An example. Each host is a site, and has the site's name. docs/install/ansible.md lists all variables.
fanout:
  hosts:
    hq-a: {ansible_host: hq-a.example.com, fanout_host: hq-a.example.com, fanout_group: hq, fanout_registry_host: hq-a.example.com}
    hq-b: {ansible_host: hq-b.example.com, fanout_host: hq-b.example.com, fanout_group: hq, fanout_registry_host: hq-b.example.com}
    hq-c: {ansible_host: hq-c.example.com, fanout_host: hq-c.example.com, fanout_group: hq, fanout_registry: none}
    gd-a: {ansible_host: gd.example.com, fanout_group: hq/guangdong, fanout_registry_host: gd.example.com}
    sz-a:
      ansible_host: sz.example.com
      fanout_group: hq/guangdong/shenzhen
      fanout_registry: https://harbor.sz.example.com
      fanout_harbor_password: "{{ vault_harbor_password }}"
