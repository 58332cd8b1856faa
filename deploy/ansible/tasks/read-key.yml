# Only the public keys in the file leave this machine, so a private key that is named by mistake reaches no site.
- name: Check the key for upgrades
  vars:
    # A file from Windows may be in UTF-16.
    text: "{{ lookup('file', fanout_upgrade_key) | regex_replace('[\\x00\\r]', '') }}"
    pattern: '-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA[A-Za-z0-9+/]{43}=\n-----END PUBLIC KEY-----'
    found: "{{ text | regex_findall(pattern) }}"
  when: fanout_upgrade_key is defined
  block:
    - name: Check that the file has only public keys
      ansible.builtin.fail:
        msg: >-
          fanout_upgrade_key: {{ fanout_upgrade_key }} must have only public Ed25519 keys.
          Write it with: openssl pkey -in KEY -pubout
      when: found | length == 0 or found | length != text.count('-----BEGIN')

    - name: Read the keys
      ansible.builtin.set_fact:
        upgrade_keys: "{{ found }}"
