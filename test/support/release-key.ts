/** Signs releases as the owner does, with a key in a temporary GnuPG keyring. */
import { execFileSync } from 'node:child_process';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { buildRepository } from '../../deploy/package/apt-dnf-repository.ts';
import { RELEASE_PUBLIC_KEY_FILE } from '../../deploy/package/release-files.ts';
import { runSync } from './shell.ts';
import { projectRoot } from './vectors.ts';

export interface ReleaseKey {
  /** The path of the public key. */
  readonly file: string;
  /** The path of a copy of sign-release.sh that uses this key. */
  readonly script: string;
}

export function newReleaseKey(t: TestContext): ReleaseKey {
  const home = mkdtempSync(join(tmpdir(), 'release-key-'));
  process.env.GNUPGHOME = home;
  const gpg = (...args: readonly string[]): string =>
    execFileSync('gpg', ['--batch', '--quiet', ...args], { encoding: 'utf8', stdio: 'pipe' });
  gpg('--passphrase', '', '--quick-generate-key', 'Releases', 'ed25519', 'sign', 'never');
  t.after(() => {
    execFileSync('gpgconf', ['--homedir', home, '--kill', 'all']);
    rmSync(home, { recursive: true });
  });
  const file = join(home, RELEASE_PUBLIC_KEY_FILE);
  writeFileSync(file, gpg('--armor', '--export'));
  const script = join(home, 'package/sign-release.sh');
  cpSync(join(projectRoot, 'deploy/package/sign-release.sh'), script);
  return { file, script };
}

/** Signs a repository of the packages in the directory `packages`, and unpacks it in `site`. */
export function publishRepository(packages: string, site: string, key: ReleaseKey): void {
  const release = mkdtempSync(join(tmpdir(), 'release-'));
  for (const name of readdirSync(packages).filter((name) => /\.(deb|rpm)$/.test(name)))
    cpSync(join(packages, name), join(release, name));
  buildRepository(release, '1.0', readFileSync(key.file, 'utf8'));
  runSync([key.script, release]);
  const archive = join(release, 'weave-net-1.0-repository.tar');
  runSync(['mkdir', '-p', site]);
  runSync(['tar', '-xf', archive, '--strip-components=1', '--directory', site]);
  rmSync(release, { recursive: true });
}
