# Sets up mounts, auth methods, policies and roles as in example.yml, at $VAULT_ADDR with $VAULT_TOKEN. It removes nothing.
- name: Configure Strongroom
  hosts: localhost
  gather_facts: false
  vars:
    api: "{{ lookup('env', 'VAULT_ADDR') }}/v1"
  module_defaults:
    ansible.builtin.uri:
      headers: { X-Vault-Token: "{{ lookup('env', 'VAULT_TOKEN') }}" }
      ca_path: "{{ lookup('env', 'VAULT_CACERT') or omit }}"
  # Every task has the token among its arguments.
  no_log: "{{ not strongroom_show_secrets | default(false) | bool }}"
  tasks:
    - name: List mounts and auth methods
      ansible.builtin.uri: { url: "{{ api }}/sys/{{ item.table }}" }
      loop:
        - { table: mounts, wanted: "{{ strongroom_mounts | default({}) | dict2items }}" }
        - { table: auth, wanted: "{{ strongroom_auth_methods | default({}) | dict2items }}" }
      check_mode: false
      register: enabled

    - name: Enable missing mounts and auth methods
      ansible.builtin.uri:
        url: "{{ item.0.url }}/{{ item.1.key }}"
        method: POST
        body: "{{ item.1.value }}"
        body_format: json
        status_code: [200, 204]
      loop: "{{ enabled.results | subelements('item.wanted') }}"
      when: item.1.key ~ '/' not in item.0.json.data
      changed_when: true

    - name: Read the settings
      ansible.builtin.uri: { url: "{{ api }}/{{ item.key }}", status_code: [200, 404] }
      loop: "{{ strongroom_settings | default({}) | dict2items }}"
      check_mode: false
      register: settings

    - name: Write the settings that differ
      ansible.builtin.uri:
        url: "{{ item.url }}"
        method: POST
        body: "{{ item.item.value }}"
        body_format: json
        status_code: [200, 204]
      loop: "{{ settings.results }}"
      when: item.status == 404 or item.json.data | combine(item.item.value) != item.json.data
      changed_when: true
