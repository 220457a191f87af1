/**
 * Builds the packages for the local architecture, and creates a bridge for the machines that
 * install them.
 */
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { arch, tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { readPackageVersion } from '../../../lib/core/io/package-file.ts';
import { DIST } from '../bundles.ts';
import { inOuterNetwork } from '../outer-network.ts';
import { requireTool, requireTun } from '../requirements.ts';
import { runOk } from '../shell.ts';
import { projectRoot } from '../vectors.ts';

const BUILD = join(projectRoot, 'deploy/package/build.ts');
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

/** Builds the packages in `$1/$2` unless they exist, deletes other versions, and copies them to `$3`. */
const BUILD_ONCE = `cd "$1"; name=$2 copy=$3; shift 3
  if [ ! -d "$name" ]; then rm -rf -- *; "$@" --out "$PWD/new"; mv new "$name"; fi
  cp -a --reflink=auto "$name/." "$copy"`;

/** Returns a test's own copy of the packages, which are built once for each version. */
export async function buildPackages(
  t: TestContext,
  architecture: string,
): Promise<Omit<Packages, 'bridge'>> {
  const packages = mkdtempSync(join(tmpdir(), 'weave-package-'));
  t.after(() => rmSync(packages, { recursive: true }));
  const cache = join(projectRoot, '.tmp/test-packages', architecture);
  mkdirSync(cache, { recursive: true });
  const hasAegis = existsSync(join(DIST, `aegis/${architecture}.so`));
  const name = `${readPackageVersion(import.meta.url)}${hasAegis ? '-aegis' : ''}`;
  const build = [process.execPath, BUILD, '--architecture', architecture, '--uncompressed'];
  const once = ['flock', cache, 'sh', '-ec', BUILD_ONCE, 'sh', cache, name, packages, ...build];
  // The build needs network access to download Node from the npm registry.
  await runOk(inOuterNetwork(once), { timeoutMs: BUILD_TIMEOUT_MS });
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
