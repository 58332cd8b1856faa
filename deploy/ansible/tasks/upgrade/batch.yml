# All hosts include this file for each batch, because only then does Ansible keep the batches in order.
- name: Select the sites of batch {{ batch_index + 1 }}
  ansible.builtin.include_tasks: member.yml
  when:
    - inventory_hostname in batch.split()
    - fanout_group not in held_groups
    - failed_sites | length == 0
    # A first batch that has become unreachable says nothing good about the package.
    - batch_index == 0 or upgraded_sites | length > 0
