name: Bug report
description: Something fails, or does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        Run `sudo weave doctor` first: it finds most setup problems and prints the fix.
        Do not report vulnerabilities here. Use **Report a vulnerability** on the **Security** tab.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the commands that you ran and their output. Remove passwords and join tokens.
    validations:
      required: true
  - type: textarea
    id: bugreport
    attributes:
      label: File from weave bugreport
      description: >-
        Run `sudo weave bugreport` on each affected host (`sudo ./weave bugreport` in a clone), and
        attach the files. They contain no passwords, tokens or keys, but they do contain the names
        and addresses of hosts and workloads, so read them first. If you cannot run the command, give
        the Weave Net version, the distribution and the kernel version instead.
    validations:
      required: true
  - type: textarea
    id: network
    attributes:
      label: Your network
      description: How many hosts are there? Do you use NAT, firewalls, Docker, Kubernetes or Weave Net 2?
