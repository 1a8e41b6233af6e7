# Publishes a release when its tag is pushed. src/CONTRIBUTING.md lists the settings that it needs.
#
# Everything is built before anything is published. Every job can run again, which completes a
# release that failed partway.
name: Release

on:
  push: { tags: ['v[0-9]*'] }

permissions:
  contents: read

defaults:
  run: { shell: bash }

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    outputs:
      version: ${{ steps.names.outputs.version }}
      scope: ${{ steps.names.outputs.scope }}
      image: ${{ steps.names.outputs.image }}
      charts: ${{ steps.names.outputs.charts }}
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/setup-node@v5
        with: { node-version: 24, package-manager-cache: false }
      - id: names
        name: Choose the names
        env:
          NPM_SCOPE: ${{ vars.NPM_SCOPE }}
          CONTAINER_REGISTRY: ${{ vars.CONTAINER_REGISTRY }}
        run: |
          : "${NPM_SCOPE:?Set this variable in the settings of the repository. Nothing was published.}"
          : "${CONTAINER_REGISTRY:?Set this variable in the settings of the repository. Nothing was published.}"
          if ! [[ $CONTAINER_REGISTRY =~ ^[a-z0-9.-]+(:[0-9]+)?$ ]]; then
            echo 'CONTAINER_REGISTRY must be a host, without a scheme or a path. Nothing was published.' >&2
            exit 1
          fi
          {
            echo "version=${GITHUB_REF_NAME#v}"
            echo "scope=${NPM_SCOPE#@}"
            echo "image=$CONTAINER_REGISTRY/${GITHUB_REPOSITORY,,}"
            echo "charts=$CONTAINER_REGISTRY/${GITHUB_REPOSITORY_OWNER,,}/charts"
          } >>"$GITHUB_OUTPUT"
      - name: Build the package and the chart
        env:
          SCOPE: ${{ steps.names.outputs.scope }}
        run: npm run release -- --tag "$GITHUB_REF_NAME" --scope "$SCOPE" --repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      - name: Build the image
        env:
          VERSION: ${{ steps.names.outputs.version }}
        run: |
          docker build --file cluster/deploy/Dockerfile --tag quorate \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" \
            --label "org.opencontainers.image.version=$VERSION" .
          docker run --rm quorate --version | grep --fixed-strings "$VERSION"
          docker save --output .quorate/image.tar quorate
      - uses: actions/upload-artifact@v7
        with: { name: files, path: .quorate/release, include-hidden-files: true }
      - uses: actions/upload-artifact@v7
        with: { name: image, path: .quorate/image.tar, include-hidden-files: true }

  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      # Tests build earlier releases from their commits.
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: actions/setup-node@v5
        with: { node-version: 24, package-manager-cache: false }
      # Otherwise the tests of a node as process 1 are skipped.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run

  # This comes first, because npm refuses other contents for a version and the other registries do not.
  package:
    needs: [build, gate]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: { id-token: write }
    steps:
      - uses: actions/setup-node@v5
        with: { node-version: 24, package-manager-cache: false }
      - uses: actions/download-artifact@v8
        with: { name: files }
      # npm authenticates by trusted publishing, so the job has no token.
      - name: Publish the package
        env:
          TARBALL: ./${{ needs.build.outputs.scope }}-quorate-${{ needs.build.outputs.version }}.tgz
          PACKAGE: '@${{ needs.build.outputs.scope }}/quorate@${{ needs.build.outputs.version }}'
          NPM_CONFIG_PROVENANCE: 'true'
        run: |
          built=sha512-$(openssl dgst -sha512 -binary "$TARBALL" | base64 --wrap 0)
          if [ "$(npm view "$PACKAGE" dist.integrity 2>/dev/null)" = "$built" ]; then
            echo "$PACKAGE is already published, with these contents."
          else
            npm publish "$TARBALL" --access public
          fi

  image:
    needs: [build, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: { packages: write, id-token: write, attestations: write, artifact-metadata: write }
    steps:
      - uses: actions/download-artifact@v8
        with: { name: image }
      - id: push
        name: Publish the image
        env:
          IMAGE: ${{ needs.build.outputs.image }}:${{ needs.build.outputs.version }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN || github.token }}
        run: |
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          skopeo copy --digestfile digest docker-archive:image.tar "docker://$IMAGE"
          echo "digest=$(cat digest)" >>"$GITHUB_OUTPUT"
      - uses: actions/attest@v4
        with:
          subject-name: ${{ needs.build.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true

  chart:
    needs: [build, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: { packages: write, id-token: write, attestations: write, artifact-metadata: write }
    steps:
      - uses: actions/download-artifact@v8
        with: { name: files }
      - id: push
        name: Publish the chart
        env:
          TARBALL: quorate-chart-${{ needs.build.outputs.version }}.tgz
          CHARTS: ${{ needs.build.outputs.charts }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN || github.token }}
        # Helm and the attestation both use Docker's credentials.
        run: |
          docker login "${CHARTS%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          helm push "$TARBALL" "oci://$CHARTS" 2>&1 | tee pushed
          sed --quiet 's/^Digest: /digest=/p' pushed >>"$GITHUB_OUTPUT"
      - uses: actions/attest@v4
        with:
          subject-name: ${{ needs.build.outputs.charts }}/quorate
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true

  page:
    needs: [build, image, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: { contents: write, id-token: write, attestations: write, artifact-metadata: write }
    steps:
      - uses: actions/download-artifact@v8
        with: { name: files }
      - uses: actions/attest@v4
        with: { subject-checksums: SHA256SUMS }
      - name: Publish the release page
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          VERSION: ${{ needs.build.outputs.version }}
          SCOPE: ${{ needs.build.outputs.scope }}
          IMAGE: ${{ needs.build.outputs.image }}
          CHARTS: ${{ needs.build.outputs.charts }}
        run: |
          docs=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/cluster/docs
          cat >notes.md <<END
          Read [what is new]($docs/releases.md), and [how to upgrade]($docs/upgrading.md).

          - Applications: \`npm install quorate@npm:@$SCOPE/quorate@$VERSION\`. Do not install the plain name \`quorate\`.
          - [Servers]($docs/installing.md): \`quorate-$VERSION.tgz\`, below. The tarball with the scope in its name is the copy that npm has.
          - [Kubernetes]($docs/production.md): the image is \`$IMAGE:$VERSION\`. The chart is in the package, and at \`oci://$CHARTS/quorate:$VERSION\`.

          To check where a file was built: \`gh attestation verify FILE --repo $GITHUB_REPOSITORY\`. For the image or the chart, give its \`oci://\` address.
          END
          if gh release view "$GITHUB_REF_NAME" >/dev/null; then
            echo '::warning::The release page exists, so its text is kept. The summary has the usual text.'
            cat notes.md >>"$GITHUB_STEP_SUMMARY"
            gh release upload "$GITHUB_REF_NAME" --clobber ./*.tgz SHA256SUMS
            # An interrupted run leaves a draft.
            gh release edit "$GITHUB_REF_NAME" --draft=false
          else
            gh release create "$GITHUB_REF_NAME" --verify-tag --title "Quorate $VERSION" \
              --notes-file notes.md ./*.tgz SHA256SUMS
          fi
