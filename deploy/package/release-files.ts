/** Creates the release artefacts other than packages: the notes, manifest and Helm chart. */
import { execFileSync } from 'node:child_process';
import { cpSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const CHECKSUMS = 'SHA256SUMS';
/**
 * File name of the public key that verifies releases. The same name is used in a release and in the
 * `deploy` directory of the source tree.
 */
export const RELEASE_PUBLIC_KEY_FILE = 'release-key.asc';

const VERIFY = `
## Verify the files
The public key is also in the repository, in \`deploy/${RELEASE_PUBLIC_KEY_FILE}\`.

    gpg --dearmor --yes --output release-key.gpg ${RELEASE_PUBLIC_KEY_FILE}
    gpgv --keyring ./release-key.gpg ${CHECKSUMS}.asc ${CHECKSUMS}
    sha256sum --check --ignore-missing ${CHECKSUMS}
`;

const UNSIGNED = `
**This release is not signed,** because the project has no release key yet. It therefore has no apt or dnf repository. \`${CHECKSUMS}\` detects a damaged download, but does not prove who built the files.

    sha256sum --check --ignore-missing ${CHECKSUMS}

`;

/**
 * Returns the name under which a package is published. GitHub would replace the `~` of a
 * prerelease's version, and the file would no longer match its entry in SHA256SUMS.
 */
export const toAssetName = (name: string): string => name.replaceAll('~', '-');

/** Extracts a version's release notes from the changelog. Throws if the section is missing. */
export function extractReleaseNotes(
  changelog: string,
  version: string,
  { isSigned }: { isSigned: boolean },
): string {
  const section = changelog.split(/^(?=## )/m).find((text) => text.startsWith(`## ${version}\n`));
  if (section === undefined) throw new Error(`CHANGELOG.md has no section "## ${version}"`);
  const changes = `${section.slice(section.indexOf('\n') + 1).trimEnd()}\n`;
  return `# ${version}\n${isSigned ? changes + VERIFY : UNSIGNED + changes}`;
}

/**
 * Returns the Kubernetes manifest for a release. It names the published image, so that users can
 * apply it without editing it.
 * @param repository The image name without a tag, such as `REGISTRY/weave-net`.
 */
export function buildReleaseManifest(root: string, repository: string): string {
  if (!/^[\w.:-]+(\/[\w.-]+)+$/.test(repository)) {
    throw new Error(
      'set IMAGE_REPOSITORY to the name under which the image will be published, without a tag, such as REGISTRY/weave-net',
    );
  }
  const manifest = readFileSync(join(root, 'deploy/kubernetes/base/weave-net.yaml'), 'utf8');
  return manifest.replaceAll('image: weave-net:', `image: ${repository}:`);
}

/**
 * Packs the Helm chart, as `helm package` does, and returns the archive's path.
 * @param repository The published image's name, which becomes the default of `image.repository`.
 */
export function packHelmChart(
  root: string,
  out: string,
  version: string,
  repository: string,
): string {
  const archive = join(out, `weave-net-${version}.tgz`);
  using temporary = mkdtempDisposableSync(join(tmpdir(), 'weave-chart-'));
  const work = temporary.path;
  cpSync(join(root, 'deploy/kubernetes/chart'), join(work, 'weave-net'), { recursive: true });
  const values = join(work, 'weave-net/values.yaml');
  const text = readFileSync(values, 'utf8');
  writeFileSync(values, text.replace('repository: weave-net\n', `repository: ${repository}\n`));
  const options = ['--owner=0', '--group=0', '--sort=name', '--directory', work];
  execFileSync('tar', ['-czf', archive, ...options, 'weave-net']);
  return archive;
}
