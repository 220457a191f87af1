name: Chaos

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: Seed of the first scenario (random if empty)

permissions:
  contents: read

jobs:
  chaos:
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
      # The output ends with the seed and the shortest list of commands that reproduces a failure.
      - name: Run new seeds for an hour
        env:
          SEED: ${{ inputs.seed }}
        run: sudo env "PATH=$PATH" npm run chaos -- --minutes 60 --reduce-minutes 25 ${SEED:+--seed "$SEED"}
