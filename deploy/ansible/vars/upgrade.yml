# The state of an upgrade. Ansible evaluates these variables again at each use.

batch_sizes: "{{ fanout_batch_sizes | default([3, 10, 50]) }}"

# A site has the package only if it has the same build of the same version.
same_version: "{{ installed.stdout == offered.stdout }}"
offered_build: "{{ builds.results[1].stdout }}"
has_package: "{{ same_version and builds.results[0].stdout == offered_build }}"

# These are the versions of a site's running agent, and of the program in its package.
running: "{{ (versions.results[1].stdout | from_json).server.version | default('unknown') }}"
packaged: "{{ versions.results[2].stdout.split() | last }}"

# Failures are rescued, so only unreachable sites leave the play.
unreachable_sites: "{{ ansible_play_hosts_all | difference(ansible_play_hosts) }}"
upgraded_sites: "{{ groups.fanout_upgraded | default([]) }}"
failed_sites: "{{ groups.fanout_failed | default([]) }}"
unready_sites: "{{ groups.fanout_unready | default([]) }}"
remaining_sites: "{{ ansible_play_hosts | reject('in', upgraded_sites + failed_sites) | list }}"

# An unreachable member may be down, or in the middle of its restart. So its group is held for the rest of the run.
held_groups: "{{ (unreachable_sites + groups.fanout_held | default([])) | map('extract', group_of) | list }}"
held_sites: >-
  {{ group_of | dict2items | selectattr('value', 'in', held_groups) | map(attribute='key') | intersect(remaining_sites) }}
waiting_sites: "{{ remaining_sites | reject('in', held_sites) | list }}"

# The number after limit_level becomes raft.maxFeatureLevel, and 0 removes that key.
limits_level: "{{ fanout_max_feature_level is defined }}"
limit_level: "{{ ansible_facts.python.executable | quote }} {{ cache }}/limit-level.py {{ config }}"
