/** Creates the release artefacts other than packages: the notes, manifest and Helm chart. */
import { execFileSync } from 'node:child_process';
import {
  copyFileSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { renderInstallScript } from './install-script.js';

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
  const work = mkdtempSync(join(tmpdir(), 'weave-chart-'));
  try {
    cpSync(join(root, 'deploy/kubernetes/chart'), join(work, 'weave-net'), { recursive: true });
    const values = join(work, 'weave-net/values.yaml');
    const text = readFileSync(values, 'utf8');
    writeFileSync(values, text.replace('repository: weave-net\n', `repository: ${repository}\n`));
    const options = ['--owner=0', '--group=0', '--sort=name', '--directory', work];
    execFileSync('tar', ['-czf', archive, ...options, 'weave-net']);
  } finally {
    rmSync(work, { recursive: true });
  }
  return archive;
}

// Builds a static apt and dnf repository, with its install script, for hosting on any web server.
// Both package managers verify the signed metadata, which contains the checksum of each package.
// Source: sources.list(5), "flat repository"; apt-secure(8); createrepo_c(8).

const SECTIONS = { Origin: 'Weave Net', Label: 'Weave Net', Suite: 'stable' };

/**
 * Builds the repository `weave-net-VERSION-repository.tar`, which sign-release.sh completes.
 * @param release The directory that contains the .deb and .rpm files, and receives the archive.
 * @param publicKey The ASCII-armoured release key.
 */
export function buildRepository(release: string, version: string, publicKey: string): void {
  const out = join(release, 'repository');
  mkdirSync(out);
  const isPackage = (name: string): boolean => /\.(deb|rpm)$/.test(name);
  for (const name of readdirSync(release).filter(isPackage)) {
    copyFileSync(join(release, name), join(out, name));
  }
  const list = (...words: readonly string[]): string =>
    execFileSync('apt-ftparchive', words, { cwd: out, encoding: 'utf8' });
  writeFileSync(join(out, 'Packages'), list('packages', '.'));
  const options = Object.entries(SECTIONS).map(
    ([name, value]) => `--option=APT::FTPArchive::Release::${name}=${value}`,
  );
  writeFileSync(join(out, 'Release'), list(...options, 'release', '.'));
  execFileSync('createrepo_c', ['--quiet', '--simple-md-filenames', out]);
  writeFileSync(join(out, 'install.sh'), renderInstallScript(publicKey));
  const archive = `weave-net-${version}-repository.tar`;
  execFileSync('tar', ['-cf', archive, '--owner=0', '--group=0', 'repository'], { cwd: release });
  rmSync(out, { recursive: true });
}
