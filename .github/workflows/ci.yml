name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
          package-manager-cache: false
      # Ubuntu's AppArmor profiles keep these two programs from using the tests' temporary files.
      - name: Install dhclient and tcpdump without their AppArmor profiles
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends isc-dhcp-client tcpdump
          for profile in /etc/apparmor.d/*{dhclient,tcpdump}; do
            sudo apparmor_parser --remove "$profile" || echo "::warning::could not unload $profile"
          done
      # CI fails if a test is skipped, so the tests must be able to install everything that they need.
      - name: Keep newly installed services from starting
        run: printf '#!/bin/sh\nexit 101\n' | sudo install --mode=755 /dev/stdin /usr/sbin/policy-rc.d
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      # Some tests drop privileges, and could not read a checkout in the runner's home directory.
      - name: Copy the checkout to a directory that root owns
        run: sudo cp -R --preserve=mode "$GITHUB_WORKSPACE" /srv/weave-net
      # The tests create network namespaces. sudo resets the environment, so pass on the PATH that
      # contains Node.js, and CI, which allows the tests to install packages without asking.
      - name: Run .ci/run as root
        run: sudo env "PATH=$PATH" CI=true /srv/weave-net/.ci/run

  # Real arm64 processors order memory more weakly than the emulator of `npm test -- arm64` does.
  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
          package-manager-cache: false
      - name: Copy the checkout to a directory that root owns
        run: sudo cp -R --preserve=mode "$GITHUB_WORKSPACE" /srv/weave-net
      - name: Run the short suite, and the data path's end-to-end tests
        working-directory: /srv/weave-net
        run: |
          sudo env "PATH=$PATH" CI=true npm test -- --all-tools
          for files in overlay/traffic overlay/whole-frames overlay/kernel-forwarding; do
            sudo env "PATH=$PATH" CI=true npm test -- e2e --only "$files"
          done
