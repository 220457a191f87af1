/** Generates a release signing key in a temporary GnuPG keyring. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { RELEASE_PUBLIC_KEY_FILE, ReleaseKey } from '../../deploy/package/release-files.js';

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
  return new ReleaseKey(file);
}
