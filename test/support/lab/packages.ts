/**
 * Builds the packages for the local architecture, and creates a bridge for the machines that
 * install them.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { arch, tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { inOuterNetwork } from '../outer-network.ts';
import { requireTool, requireTun } from '../requirements.ts';
import { run, runOk } from '../shell.ts';
import { projectRoot } from '../vectors.ts';

const BUILD = join(projectRoot, 'dist/deploy/package/build.js');
const BUILD_TIMEOUT_MS = 300_000;

/** The built packages and the bridge, in a form that can be passed to `Machine.boot`. */
export interface Packages {
  readonly bridge: string;
  /** Directory containing the packages, which machines mount at /mnt. */
  readonly packages: string;
  /** File name of the Debian package. */
  readonly deb: string;
}

/**
 * Builds the packages and creates the bridge. Skips the test and returns null if a requirement is
 * missing.
 */
export async function providePackages(t: TestContext): Promise<Packages | null> {
  const tools = ['systemd-nspawn', 'debootstrap', 'nsenter', 'dpkg-deb'];
  if (!requireTun(t) || !tools.every((tool) => requireTool(t, tool))) return null;
  await runOk(['ip', 'link', 'add', 'cable', 'type', 'bridge']);
  await runOk(['ip', 'link', 'set', 'cable', 'up']);
  return { bridge: 'cable', ...(await buildPackages(t, arch())) };
}

export async function buildPackages(
  t: TestContext,
  architecture: string,
): Promise<Omit<Packages, 'bridge'>> {
  const packages = mkdtempSync(join(tmpdir(), 'weave-package-'));
  t.after(() => rmSync(packages, { recursive: true }));
  const options = ['--architecture', architecture, '--uncompressed', '--out', packages];
  // The build needs network access to download Node from the npm registry.
  const argv = inOuterNetwork([process.execPath, BUILD, ...options]);
  const { code, stderr } = await run(argv, { timeoutMs: BUILD_TIMEOUT_MS });
  assert.equal(code, 0, stderr);
  const [deb = ''] = readdirSync(packages).filter((name) => name.endsWith('.deb'));
  return { packages, deb };
}

/**
 * Builds a copy of the Debian package with a higher version number, to simulate a new release. The
 * copy is named `weave-net_MAJOR.deb`.
 * @param prologue JavaScript that the copy's router runs first.
 */
export async function buildNextVersion(
  packages: string,
  deb: string,
  { major = 9, prologue = '' } = {},
): Promise<void> {
  const tree = join(packages, 'next');
  await runOk(['dpkg-deb', '--raw-extract', join(packages, deb), tree]);
  const insert = (path: string, after: string, addition: string): void => {
    const text = readFileSync(join(tree, path), 'utf8');
    writeFileSync(join(tree, path), text.replace(after, `${after}${addition}`));
  };
  insert('DEBIAN/control', 'Version: ', `${major}.`);
  insert('usr/lib/weave-net/lib/dist/version', '', `${major}.`);
  insert('usr/lib/weave-net/lib/dist/router/main.js', '', prologue);
  await runOk(['dpkg-deb', '-Znone', '--build', tree, join(packages, `weave-net_${major}.deb`)]);
  rmSync(tree, { recursive: true });
}
