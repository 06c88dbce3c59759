# Runs the long check with the oldest result after each merge. The lab needs root on a Debian 12 machine for tests, so
# this runs only if the repository variable LAB_RUNNER names such a runner. The results stay in its home directory.
name: Rotating checks

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: rotation

jobs:
  next:
    if: vars.LAB_RUNNER != ''
    runs-on: ${{ vars.LAB_RUNNER }}
    timeout-minutes: 240
    steps:
    - uses: actions/checkout@v5
      with:
        # .ci/old-release builds the last release from the history.
        fetch-depth: 0
        persist-credentials: false
    - run: .ci/release next
