/**
 * Builds a static apt and dnf repository, with its install script, for hosting on any web server.
 * Both package managers verify the signed metadata, which contains the checksum of each package.
 * Source: sources.list(5), "flat repository"; apt-secure(8); createrepo_c(8).
 */
import { execFileSync } from 'node:child_process';
import { copyFileSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { renderInstallScript } from './install-script.ts';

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
