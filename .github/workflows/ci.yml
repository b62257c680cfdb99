name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run --group lint

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run --group test
        env:
          # The recorded traces are not in the repository. Any other step that cannot run fails.
          MAY_SKIP: trace

  system:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # For namespaces, mounts and loop devices.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run --group system

  build:
    if: github.ref_type == 'tag'
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: |
          deploy/release dist
          test "$(target/release/emberkeep --version)" = "emberkeep ${GITHUB_REF_NAME#v}"
          .ci/readme target/release/emberkeep
          target/release/emberkeep crash-test --rounds 30
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.runner }}
          path: dist

  images:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: dist-${{ matrix.runner }}
          path: dist
      - shell: bash
        run: |
          deploy/images dist
          version=${GITHUB_REF_NAME#v}
          for tag in "$version" "$version-redis"; do docker run --rm "emberkeep:$tag" --version; done
          docker save "emberkeep:$version" "emberkeep:$version-redis" | gzip >"emberkeep-$version-linux-$(uname -m)-images.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: images-${{ matrix.runner }}
          path: emberkeep-*-images.tar.gz

  draft:
    if: github.ref_type == 'tag'
    needs: [lint, test, system, images]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: artifacts
      - run: |
          mv artifacts/*/emberkeep* artifacts/dist-ubuntu-24.04/NOTICES .
          rm -r artifacts
          sha256sum -- emberkeep* NOTICES >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --repo "$GITHUB_REPOSITORY" --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
