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
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds the previous release from its tag.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          # This is the oldest version that package.json supports.
          node-version: 20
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
      - uses: mamba-org/setup-micromamba@v2
      # Some tests drop privileges, and could not read a checkout in the runner's home directory.
      - name: Copy the checkout to a directory that root owns
        run: sudo cp -R --preserve=mode "$GITHUB_WORKSPACE" /srv/weave-net
      # The tests create network namespaces. sudo resets the environment, so pass on the PATH that
      # contains Node.js, and CI, which allows the tests to install packages without asking.
      - name: Run .ci/run as root
        run: sudo env "PATH=$PATH" CI=true /srv/weave-net/.ci/run
