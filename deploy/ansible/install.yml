# Installs or upgrades the nodes, one at a time, and stops at the first that does not become healthy. See docs/operations/automation.md.
- name: Install Strongroom
  hosts: strongroom
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles: [strongroom]
