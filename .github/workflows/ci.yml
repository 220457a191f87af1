name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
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
      # Some tests drop privileges, and could not read a checkout in the runner's home directory.
      - name: Copy the checkout to a directory that root owns
        run: sudo cp -R --preserve=mode "$GITHUB_WORKSPACE" /srv/weave-net
      # The tests create network namespaces. sudo resets the environment, so pass on the PATH that
      # contains Node.js, and CI, which allows the tests to install packages without asking.
      - name: Run .ci/run as root
        run: sudo env "PATH=$PATH" CI=true /srv/weave-net/.ci/run
