/** Runs the builds in processes of their own, which return their memory when they end. */
import { spawnSync } from 'node:child_process';
import { statSync } from 'node:fs';
import { dirname, join } from 'node:path';

const root = dirname(import.meta.dirname);

/** Gives what root has written in a user's clone or npm package to that user, who must replace it. */
export function returnToOwner(directory: string): void {
  const { uid, gid } = statSync(root);
  if (process.getuid?.() === 0 && uid !== 0)
    spawnSync('chown', ['-hR', `${uid}:${gid}`, directory], { cwd: root });
}

/** Brings `dist/` up to date, after any other build has ended. Returns whether that succeeded. */
export function runBuild(): boolean {
  const argv = [root, process.execPath, join(root, 'scripts/build.ts')];
  const { status, error } = spawnSync('flock', argv, { stdio: ['ignore', 2, 2] });
  if (error) console.error(`cannot run flock: ${error.message}`);
  return status === 0;
}

/**
 * Compiles the AEGIS-256 library, which the packages, package tests and benchmarks use. If
 * compilation fails, the router falls back to AES-GCM.
 */
export function buildAegis(): void {
  const script = join(root, 'deploy/package/libaegis.sh');
  const { status } = spawnSync('sh', [script, join(root, 'dist')], { stdio: 'inherit' });
  if (status !== 0) console.error('Continuing without the AEGIS-256 cipher.');
}
