# Publishes a release when a tag such as v0.4.0 is pushed. A run by hand builds everything, and publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-latest
    outputs:
      version: ${{ steps.names.outputs.version }}
      registry: ${{ steps.names.outputs.registry }}
    steps:
      - uses: actions/checkout@v7
      - id: names
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
          grep -qx "version: $version" deploy/helm/quorate/Chart.yaml
          grep -qx "appVersion: $version" deploy/helm/quorate/Chart.yaml
          [ "$GITHUB_EVENT_NAME" != push ] || [ "$GITHUB_REF_NAME" = "v$version" ]
          echo "version=$version" >>"$GITHUB_OUTPUT"
          echo "registry=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_OUTPUT"

  advisories:
    uses: ./.github/workflows/advisories.yml

  full:
    uses: ./.github/workflows/ci.yml

  linux:
    needs: version
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # The program needs this system's C library, or a later one.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v7
      - run: apt-get update && apt-get install -y debootstrap libarchive-tools && cargo install --locked cargo-deb --version 3.8.0
      - run: deploy/archive && deploy/debian/build dist target/archive
      - run: tests/service/archive target/dist/quorate && tests/service/install target/archive/*.deb
      - uses: actions/upload-artifact@v7
        with:
          name: files-${{ matrix.runner }}
          path: target/archive

  macos:
    needs: version
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      # This runner has bash 3.2, and BSD's tar and sed.
      - run: deploy/archive
      - run: tar -xzf target/archive/*.tar.gz --strip-components=1 -C "$RUNNER_TEMP"
      - name: It serves a key
        working-directory: ${{ runner.temp }}
        run: |
          bin/quorate run &
          for _ in $(seq 100); do bin/quorate health --started && break; sleep 0.1; done
          exec 3<>/dev/tcp/127.0.0.1/7379
          printf 'AUTH secret\r\nSET greeting hello\r\nGET greeting\r\nQUIT\r\n' >&3
          grep -q hello <&3
          kill $!
      - uses: actions/upload-artifact@v7
        with:
          name: files-macos
          path: target/archive

  image:
    needs: version
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, architecture: amd64}
          - {runner: ubuntu-24.04-arm, architecture: arm64}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      IMAGE: ${{ needs.version.outputs.registry }}:${{ needs.version.outputs.version }}-${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v7
      - run: docker build -f deploy/Dockerfile -t "$IMAGE" --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
      - name: It serves a key on a published port
        run: |
          docker run --detach --name quorate -e QUORATE_RESP_PASSWORD=secret -p 127.0.0.1:7379:7379 "$IMAGE"
          for _ in $(seq 100); do docker exec quorate quorate health --started && break; sleep 0.1; done
          exec 3<>/dev/tcp/127.0.0.1/7379
          printf 'SET greeting hello\r\nGET greeting\r\nQUIT\r\n' >&3
          grep -q hello <&3
      - name: With arguments and as another user, it serves its page and keeps a key
        run: |
          docker run --detach --name other --user 1000:0 -e QUORATE_PERSIST=shutdown -e QUORATE_PROTECTED_MODE=false \
            -p 127.0.0.1:7380:7379 -p 127.0.0.1:7579:7579 "$IMAGE" run --set max_memory=256MiB
          request() {
            for _ in $(seq 100); do docker exec other quorate health --started && break; sleep 0.1; done
            exec 3<>/dev/tcp/127.0.0.1/7380
            printf '%s\r\nQUIT\r\n' "$1" >&3
            grep -q "$2" <&3
          }
          request 'SET greeting hello' OK
          curl --fail --silent --show-error --output /dev/null http://127.0.0.1:7579/
          docker restart other
          request 'GET greeting' hello
      - run: docker save -o ${{ matrix.architecture }}.tar "$IMAGE"
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.architecture }}
          path: ${{ matrix.architecture }}.tar

  publish:
    if: github.event_name == 'push'
    needs: [version, advisories, full, linux, macos, image]
    runs-on: ubuntu-latest
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      REGISTRY: ${{ needs.version.outputs.registry }}
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with: {pattern: files-*, path: files, merge-multiple: true}
      - uses: actions/download-artifact@v8
        with: {pattern: image-*, path: images, merge-multiple: true}
      - name: Image
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load -i "images/$architecture.tar"
            docker push "$REGISTRY:$VERSION-$architecture"
          done
          docker buildx imagetools create -t "$REGISTRY:$VERSION" -t "$REGISTRY:latest" "$REGISTRY:$VERSION"-{amd64,arm64}
      - name: Chart
        run: |
          sed -i "s|^  repository: quorate$|  repository: $REGISTRY|" deploy/helm/quorate/values.yaml
          helm package deploy/helm/quorate --destination files
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push "files/quorate-$VERSION.tgz" "oci://$REGISTRY/charts"
      - name: Files
        run: |
          (cd files && sha256sum -- *.tar.gz *.deb *.tgz >SHA256SUMS)
          gh release create "v$VERSION" --verify-tag --title "$VERSION" --notes "See CHANGELOG.md." files/*
