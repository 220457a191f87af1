/**
 * Builds a static apt and dnf repository, with its install script, for hosting on any web server.
 * Both package managers verify the signed metadata, which contains the checksum of each package.
 * Source: sources.list(5), "flat repository"; apt-secure(8); createrepo_c(8).
 */
import { execFileSync } from 'node:child_process';
import { copyFileSync, mkdirSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { renderInstallScript } from './install-script.js';

const SECTIONS = { Origin: 'Weave Net', Label: 'Weave Net', Suite: 'stable' };

/**
 * Builds the repository in `out`.
 * @param packages The directory that contains the .deb and .rpm files.
 * @param publicKey The ASCII-armoured release key.
 * @param sign Signs a file using the given gpg option, and returns the ASCII-armoured signature.
 */
export function buildRepository(
  packages: string,
  out: string,
  { publicKey, sign }: { publicKey: string; sign: (option: string, file: string) => string },
): void {
  mkdirSync(out, { recursive: true });
  const isPackage = (name: string): boolean => /\.(deb|rpm)$/.test(name);
  for (const name of readdirSync(packages).filter(isPackage)) {
    copyFileSync(join(packages, name), join(out, name));
  }
  const list = (...words: readonly string[]): string =>
    execFileSync('apt-ftparchive', words, { cwd: out, encoding: 'utf8' });
  writeFileSync(join(out, 'Packages'), list('packages', '.'));
  const options = Object.entries(SECTIONS).map(
    ([name, value]) => `--option=APT::FTPArchive::Release::${name}=${value}`,
  );
  const release = list(...options, 'release', '.');
  writeFileSync(join(out, 'Release'), release);
  writeFileSync(join(out, 'InRelease'), sign('--clear-sign', join(out, 'Release')));

  execFileSync('createrepo_c', ['--quiet', '--simple-md-filenames', out]);
  const index = join(out, 'repodata/repomd.xml');
  writeFileSync(`${index}.asc`, sign('--detach-sign', index));

  writeFileSync(join(out, 'install.sh'), renderInstallScript(publicKey));
}
