- name: Package
  when: strongroom_package | length > 0
  block:
    - name: Copy the package
      ansible.builtin.copy: { src: "{{ strongroom_package }}", dest: /var/cache/strongroom.deb, mode: "0644" }
    - name: Install the package
      ansible.builtin.apt: { deb: /var/cache/strongroom.deb }
      register: strongroom_installed

- name: Create the configuration directory
  ansible.builtin.file: { path: "{{ strongroom_config_dir }}/tls", state: directory, group: "{{ strongroom_unix_group }}", mode: "0750" }

- name: Copy the TLS certificates and key
  ansible.builtin.copy: { src: "{{ item.from }}", dest: "{{ strongroom_config_dir }}/tls/{{ item.to }}", group: "{{ strongroom_unix_group }}", mode: "0640" }
  loop:
    - { from: "{{ strongroom_tls_cert }}", to: server.pem }
    - { from: "{{ strongroom_tls_key }}", to: server-key.pem }
    - { from: "{{ strongroom_tls_ca }}", to: ca.pem }
  diff: false
  register: strongroom_tls

- name: Write the HSM PIN
  ansible.builtin.copy: { content: "{{ strongroom_hsm_pin }}", dest: "{{ strongroom_config_dir }}/hsm-pin", mode: "0600" }
  no_log: true
  diff: false
  register: strongroom_pin

- name: Write the configuration
  ansible.builtin.template:
    src: strongroom.hcl.j2
    dest: "{{ strongroom_config_dir }}/strongroom.hcl"
    group: "{{ strongroom_unix_group }}"
    mode: "0640"
    # The file that the configuration names for the PIN exists only while the service runs.
    validate: env STRONGROOM_HSM_PIN=unused strongroom operator validate-config -config=%s
  register: strongroom_config

- name: Service
  when: strongroom_systemd | bool
  block:
    - name: Create the drop-in directory
      ansible.builtin.file: { path: /etc/systemd/system/strongroom.service.d, state: directory, mode: "0755" }
    - name: Write the systemd drop-in
      ansible.builtin.copy:
        content: "[Service]\n{{ strongroom_service_settings }}\n"
        dest: /etc/systemd/system/strongroom.service.d/ansible.conf
        mode: "0644"
      register: strongroom_unit
    - name: Start the service, or restart it after a change
      ansible.builtin.systemd:
        name: strongroom
        enabled: true
        daemon_reload: true
        state: "{{ 'restarted' if [strongroom_installed, strongroom_tls, strongroom_pin, strongroom_config, strongroom_unit] | select('changed') | list else 'started' }}"
    - name: Wait until the node is healthy or awaits initialization
      ansible.builtin.uri:
        url: "https://{{ strongroom_host | default(inventory_hostname) }}:{{ strongroom_port | default(8200) }}/v1/sys/health?standbyok=true&uninitcode=200&drsecondarycode=200"
        ca_path: "{{ strongroom_config_dir }}/tls/ca.pem"
      register: strongroom_health
      until: strongroom_health.status == 200
      retries: "{{ strongroom_health_retries }}"
      delay: 2
