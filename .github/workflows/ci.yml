name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100.1"
  # In a release, a known vulnerability fails the stage `dependencies`.
  MUX_RELEASE: ${{ github.ref_type == 'tag' }}

jobs:
  default:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        # The default stages of .ci/run, docs and lint-features.
        stage: [format, book, dependencies, lint, demo, chart, clients, console, tests, faults, docs, lint-features]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # Without micromamba, the stage would compile its tools.
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.stage == 'book'
      - uses: actions/checkout@v4
        if: matrix.stage == 'tests'
        with:
          repository: lightning/bolts
          ref: a3772650d8ebc06acf457fcadf97968ebfc4dfff
          path: target/bolts
      - name: Collect the BOLTs' test vectors
        if: matrix.stage == 'tests'
        working-directory: target/bolts
        run: |
          for file in bolt12/*.json; do cp "$file" "bolt04/${file/\//-}"; done
          echo "MUX_TEST_BOLT_VECTORS=$PWD/bolt04" >>"$GITHUB_ENV"
      - run: .ci/run ${{ matrix.stage }}

  # Three stages are not here: real-nodes and figures need Lightning nodes, and kubernetes needs cgroups v1.
  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        stage: [long-tests, simulation, mutants, nemesis, storage, upgrade, applications, dashboards, alarms, fuzz, bench]
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade stage builds the previous release.
          fetch-depth: 0
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/setup-go@v5
        if: matrix.stage == 'applications'
        with:
          go-version: "1.27"
          cache: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy
      # Network namespaces and loop devices need root.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run ${{ matrix.stage }}

  # The remaining jobs make a release. A manual run on a tag skips them, because it would replace the published image.
  tag:
    if: github.event_name == 'push' && github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: deploy/release check-tag "$GITHUB_REF_NAME"

  package:
    needs: [tag, default, long]
    strategy:
      matrix:
        # The oldest runners, because the programs need the C library of the build machine or a newer one.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - run: deploy/package dist
      - uses: actions/upload-artifact@v4
        with:
          name: files-${{ matrix.runner }}
          path: dist

  image:
    needs: [tag, default, long]
    strategy:
      matrix:
        # Each image is built on its own architecture, so that the job can run it.
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - run: deploy/release image images
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: images

  chart-and-sbom:
    needs: [tag, default, long]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: mamba-org/setup-micromamba@v2
      - run: micromamba create --quiet --yes --prefix "$RUNNER_TEMP/syft" --channel conda-forge syft==1.44.0
      - run: PATH=$RUNNER_TEMP/syft/bin:$PATH deploy/release sbom dist
      - run: deploy/release chart "$RUNNER_TEMP"
      - run: helm package "$RUNNER_TEMP/mux" --destination dist
      - uses: actions/upload-artifact@v4
        with:
          name: files-chart-and-sbom
          path: dist

  # Only this job can write or sign. It compiles nothing, and uses only GitHub's own actions.
  publish:
    needs: [package, image, chart-and-sbom]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
      attestations: write
      id-token: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: files-*
          merge-multiple: true
          path: dist
      - uses: actions/download-artifact@v4
        with:
          pattern: image-*
          merge-multiple: true
          path: images
      - run: sha256sum --check ./*.sha256
        working-directory: dist
      - run: echo "SBOM=dist/muxd-${GITHUB_REF_NAME#v}.cdx.json" >>"$GITHUB_ENV"
      - name: Attest the provenance of the packages, the chart and the SBOM
        uses: actions/attest@v4
        with:
          subject-path: dist/*
      - name: Attest the SBOM of the packages
        uses: actions/attest@v4
        with:
          subject-path: dist/*.tar.gz
          sbom-path: ${{ env.SBOM }}
      - name: Log in to the registry
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
        env:
          GH_TOKEN: ${{ github.token }}
      - id: image
        run: deploy/release push-image images >>"$GITHUB_OUTPUT"
      - name: Attest the provenance of the image
        uses: actions/attest@v4
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
      - name: Attest the SBOM of the image
        uses: actions/attest@v4
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          sbom-path: ${{ env.SBOM }}
      - run: deploy/release push-chart dist
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "$NOTES" dist/*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          NOTES: |
            CHANGELOG.md lists the changes, and deploy/README.md explains how to verify this release.

            Image: `${{ steps.image.outputs.name }}@${{ steps.image.outputs.digest }}`
            Chart: `oci://${{ steps.image.outputs.name }}/charts/mux`
