# Runs the README's two commands on each change, and .ci/check-host as root on Ubuntu and AlmaLinux.
# A tag such as v0.2.0 also publishes the packages for both processors.
# .ci/run and the gate of .ci/release are not run here: they need root on a Debian machine for tests. Both must pass before a tag.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ['v*']

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

# Set no RUSTFLAGS: they would replace the flags that make the program static.
env:
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
    - name: Check that the tag is the version
      if: github.ref_type == 'tag'
      run: |
        version=$(cargo metadata --no-deps --format-version 1 | jq -r '.packages[] | select(.name == "mgmt").version')
        if [[ $GITHUB_REF_NAME != "v$version" ]]; then
          echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has the version $version"
          exit 1
        fi
    - run: cargo run --locked -- demo
    - run: cargo test --locked --no-fail-fast

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
    - run: cargo install --locked cargo-deny
    - run: cargo deny --locked check advisories

  quick-packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - name: Install the tools
      run: |
        rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
        sudo apt-get update
        sudo apt-get install -y --no-install-recommends binutils rpm xz-utils
    - run: .packaging/build --quick --out target/checked
    - uses: actions/upload-artifact@v6
      with:
        name: quick-${{ runner.arch }}
        path: target/checked
        if-no-files-found: error
        retention-days: 1

  # The runners are virtual machines with Ubuntu's own kernel, systemd and sshd.
  ubuntu:
    needs: quick-packages
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-22.04, ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: actions/download-artifact@v7
      with:
        name: quick-${{ runner.arch }}
        path: packages
    - run: sudo .ci/check-host --disposable packages/*.deb

  # The containers have AlmaLinux's systemd, dnf and package names, but neither its kernel nor SELinux.
  almalinux:
    needs: quick-packages
    strategy:
      fail-fast: false
      matrix:
        version: [8, 9, 10]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      IMAGE: almalinux/${{ matrix.version }}-init
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: actions/download-artifact@v7
      with:
        name: quick-${{ runner.arch }}
        path: packages
    - name: Boot the container
      run: |
        docker run --detach --name host --privileged --volume "$PWD:/project:ro" "$IMAGE"
        # A container is often degraded, because some units need hardware.
        timeout 120 sh -c 'until docker exec host systemctl is-system-running | grep -xE "running|degraded"; do sleep 1; done'
    - run: docker exec --workdir /project host .ci/check-host --disposable packages/*.rpm

  package:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-24.04
    # The program contains the C library of the system that builds it, and .ci/release checks a build on Debian 12.
    container: rust:1.100.1-bookworm
    timeout-minutes: 120
    strategy:
      matrix:
        arch: [x86_64, aarch64]
    env:
      PROCESSOR: ${{ matrix.arch }}
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - name: Install the tools
      run: |
        apt-get update
        apt-get install -y --no-install-recommends binutils rpm xz-utils gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
        rustup target add "$PROCESSOR-unknown-linux-gnu"
        # The clone belongs to the runner's user, and the packages take their date from its commit.
        git config --global --add safe.directory "$PWD"
    - run: .packaging/build --smallest --arch "$PROCESSOR" --out target/published
    - uses: actions/upload-artifact@v6
      with:
        name: packages-${{ matrix.arch }}
        path: target/published
        if-no-files-found: error

  # The only job that may write. It runs no code of the repository or of its dependencies.
  publish:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
    - uses: actions/download-artifact@v7
      with:
        pattern: packages-*
    - name: Gather the files and their checksums
      run: |
        mkdir release
        cp packages-*/mgmt* packages-x86_64/install.sh release
        (cd release && sha256sum -- *.deb *.rpm *.tar.xz install.sh >SHA256SUMS)
    - name: Publish the release
      env:
        GH_TOKEN: ${{ github.token }}
        GH_REPO: ${{ github.repository }}
      run: |
        gh release create "$GITHUB_REF_NAME" release/* --verify-tag --title "mgmt ${GITHUB_REF_NAME#v}" \
          --notes "Before you upgrade, read $GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/docs/upgrades.md"
