name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/run.yml
    with:
      commands: cargo xtask test

  macos:
    strategy:
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    env:
      MILLGRID_RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install 1.95 --profile minimal
      - run: cargo +1.95 xtask wheel
      - name: Try the wheel
        run: |
          python3 -m venv target/try
          target/try/bin/pip install dist/millgrid_bin-*.whl
          target/try/bin/millgrid --version
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: dist/millgrid_bin-*.whl

  linux:
    needs: macos # SHA256SUMS lists those wheels too
    uses: ./.github/workflows/run.yml
    with:
      download: macos-*
      commands: |
        export MILLGRID_RELEASE_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
        cargo xtask package --target amd64
        cargo xtask package --target arm64
        cargo xtask wheel --target amd64
        cargo xtask wheel --target arm64
        cargo xtask image --target amd64
        cargo xtask image --target arm64
      upload: |
        dist/SHA256SUMS
        dist/*.cdx.json
        dist/*.deb
        dist/*.tar
        dist/*.tar.gz
        dist/*.whl

  publish:
    needs: [test, linux]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: output
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes ./*
        env:
          GH_TOKEN: ${{ github.token }}
