/** Prepares the machine and the clone for a run: linters, packages, bundles and images. */
import { spawnSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { installTools } from '../../scripts/apt.mjs';
import { CROSS_TOOLS, confirmInstall, PACKAGE_TOOLS } from '../../scripts/debian-packages.ts';
import { buildAegis } from '../../scripts/run-build.ts';
import { fail } from '../../scripts/supported-node.mjs';
import { provideBundles } from '../support/bundles.ts';
import { buildExtras, requirePrograms } from '../support/cluster/programs.ts';
import { provideArm64Image } from '../support/lab/arm64-machine.ts';
import { defaultEngineName, findEngine } from '../support/lab/docker-engines.ts';
import { projectRoot } from '../support/vectors.ts';
import { isolation } from './isolation.ts';
import { declaredTools, needsBundles } from './plan.ts';
import type { RunOptions } from './run-options.ts';
import { testPath } from './test-names.ts';
import { NETWORK_TOOLS, requiredPackages } from './tools.ts';

/** Checks the types and runs the linters. It exits if one fails. */
export function lint(): void {
  const options = { cwd: projectRoot, stdio: 'inherit' } as const;
  if (spawnSync(process.execPath, ['--run', 'lint'], options).status !== 0)
    fail('No tests were run, because a linter failed; see the errors above.');
}

/** Reports whether systemd would start a service when its package is installed. */
function startsNewServices(): boolean {
  if (!existsSync('/run/systemd/system')) return false;
  // See invoke-rc.d(8). The status 101 means that the action is forbidden.
  return spawnSync('/usr/sbin/policy-rc.d', ['firewalld', 'start']).status !== 101;
}

/** Installs and builds what the files need. Large tools need the user's consent. */
export async function provideTools(files: readonly string[], options: RunOptions): Promise<void> {
  const names = declaredTools(files);
  const needsAegis = names.includes('aegis');
  const small = { ...NETWORK_TOOLS, ...requiredPackages(names, 'small') };
  const large = {
    ...requiredPackages(names, 'large'),
    ...(needsAegis && PACKAGE_TOOLS),
    ...(names.includes('cross-compiler') && CROSS_TOOLS),
    // Some tools come in packages that also contain a system service. Install those only if nothing
    // will start the services, because some of them change the firewall.
    ...(!startsNewServices() && requiredPackages(names, 'service')),
  };
  const hasConsent = options.yes || !['', '0', 'false'].includes(process.env['CI'] ?? '');
  const withLarge = options.allTools && (hasConsent || (await confirmInstall(large)));
  if (options.allTools && !withLarge)
    console.error('Tests that need these packages will be skipped.');
  installTools(withLarge ? { ...small, ...large } : small);
  if (needsBundles(files)) provideBundles();
  if (withLarge && needsAegis) buildAegis();
}

/** Lists the programs that a file passes to `buildExtras`. */
const listExtras = (name: string) =>
  [...readFileSync(testPath(name), 'utf8').matchAll(/buildExtras\('(.+)'\)/g)].flatMap(
    ([, names = '']) => names.split("', '"),
  ) as Parameters<typeof buildExtras>;

/**
 * Builds the large programs that the files need. A build inside a file would use up that file's time
 * limit, and starve the routers of the others. The files report a missing program themselves.
 */
export async function buildSharedTools(files: readonly string[]): Promise<void> {
  if (isolation().kind !== 'root') return;
  const tools = declaredTools(files);
  if (tools.includes('docker')) findEngine(defaultEngineName());
  if (tools.includes('qemu-system-aarch64')) await provideArm64Image();
  const clusterFiles = files.filter((name) => name.startsWith('cluster/'));
  if (clusterFiles.length > 0 && requirePrograms({ skip: () => {} }) !== null)
    buildExtras(...clusterFiles.flatMap(listExtras));
}
