name: Question or feature request
description: Ask how to do something, or suggest an improvement.
body:
  - type: textarea
    id: goal
    attributes:
      label: What are you trying to do?
      description: Describe your goal, what you have tried, and what is missing.
    validations:
      required: true
  - type: textarea
    id: bugreport
    attributes:
      label: File from weave bugreport
      description: >-
        If this is about a running network, attach the file that `sudo weave bugreport` writes. It
        contains the names and addresses of hosts and workloads, so read it first.
