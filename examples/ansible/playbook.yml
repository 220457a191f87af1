# Sets up Weave Net on Debian or Ubuntu hosts. Run it again to add workers, upgrade or change rules.
#
#   ansible-playbook -i inventory.ini -e weave_package=PATH/weave-net_VERSION_amd64.deb playbook.yml

- name: Install Weave Net
  hosts: weave_admin:weave_workers
  become: true
  gather_facts: false
  tasks:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ weave_package }}"
        dest: /var/cache/weave-net.deb
        mode: "0644"

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/weave-net.deb

- name: Create the network
  hosts: weave_admin
  become: true
  gather_facts: false
  tasks:
    - name: Launch the router
      ansible.builtin.command: weave launch --output json --nickname {{ inventory_hostname_short }}
      register: launch
      changed_when: launch.rc == 0 and (launch.stdout | from_json).changed

- name: Add the workers
  hosts: weave_workers
  become: true
  gather_facts: false
  vars:
    admin: "{{ groups.weave_admin | first }}"
    admin_address: "{{ hostvars[admin].ansible_host | default(admin) }}"
  tasks:
    - name: Issue a token
      ansible.builtin.command: weave join-token --output json --ttl 10m
      delegate_to: "{{ admin }}"
      register: issued
      changed_when: false # A host that has already joined leaves its token to expire.
      no_log: true

    - name: Use the token
      when: not ansible_check_mode
      block:
        - name: Join the network
          ansible.builtin.command:
            cmd: weave join {{ admin_address }} --output json --nickname {{ inventory_hostname_short }}
            stdin: "{{ (issued.stdout | from_json).token }}"
          register: join
          changed_when: join.rc == 0 and (join.stdout | from_json).changed
          no_log: true
      rescue:
        - name: Show the error that no_log hides
          ansible.builtin.fail:
            msg: "{{ join.stderr | default(join.msg) }}"

# Rules come last, because a host that joins cannot take a name that a rule already mentions.
- name: Restrict access
  hosts: weave_admin
  become: true
  gather_facts: false
  tasks:
    - name: Apply the rules
      ansible.builtin.command:
        cmd: weave allow --output json --yes --file -
        stdin: "{{ lookup('ansible.builtin.file', 'rules.txt') }}"
      register: rules
      changed_when: rules.rc == 0 and (rules.stdout | from_json).changed
