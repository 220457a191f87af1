/** Signed package repositories for tests. Their packages contain no files. */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { newReleaseKey, publishRepository } from './release-key.ts';
import { runOk } from './shell.ts';

export const REPOSITORY_TOOLS = ['gpg', 'dpkg-deb', 'apt-ftparchive', 'createrepo_c', 'rpmbuild'];

/** Builds an empty Debian package with these control fields in `folder`. */
export async function writeEmptyDeb(folder: string, fields: Record<string, string>): Promise<void> {
  const tree = mkdtempSync(join(tmpdir(), 'deb-'));
  mkdirSync(join(tree, 'DEBIAN'));
  const lines = Object.entries({ ...fields, Maintainer: 'x', Description: 'x' });
  writeFileSync(join(tree, 'DEBIAN/control'), lines.map((line) => `${line.join(': ')}\n`).join(''));
  await runOk(['dpkg-deb', '--build', tree, folder]);
  rmSync(tree, { recursive: true });
}

/**
 * Writes a repository with a prerelease and a release of weave-net for both architectures.
 * @param debFields additional control fields of the Debian packages.
 */
export async function writeRepository(
  t: TestContext,
  out: string,
  debFields: Record<string, string> = {},
): Promise<void> {
  const packages = mkdtempSync(join(tmpdir(), 'packages-'));
  t.after(() => rmSync(packages, { recursive: true }));
  for (const version of ['1.0~beta.1', '1.0']) {
    for (const architecture of ['amd64', 'arm64']) {
      const fields = { Package: 'weave-net', Version: version, Architecture: architecture };
      await writeEmptyDeb(packages, { ...fields, ...debFields });
    }
    const spec = join(packages, 'weave-net.spec');
    writeFileSync(
      spec,
      `Name: weave-net\nVersion: ${version}\nRelease: 1\nSummary: x\nLicense: x\n%description\n%files\n`,
    );
    for (const target of ['x86_64', 'aarch64']) {
      const folders = ['-D', `_topdir ${packages}`, '-D', `_rpmdir ${packages}`];
      const name = ['-D', '_rpmfilename %{NAME}-%{VERSION}.%{ARCH}.rpm'];
      await runOk(['rpmbuild', '-bb', `--target=${target}-linux`, ...folders, ...name, spec]);
    }
  }
  publishRepository(packages, out, newReleaseKey(t));
}
