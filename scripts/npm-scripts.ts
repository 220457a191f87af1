/**
 * Implements `npm start`, `npm test` and the other scripts of package.json: it installs missing
 * tools and packages, builds the bundles, and runs the script's program. Its static imports must
 * not need any npm package.
 */

import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { errorText } from '../lib/core/errors.ts';
import { installTools, type Tools } from './apt.mjs';
import {
  BENCH_PEERS,
  BENCH_TOOLS,
  CHAOS_TOOLS,
  CROSS_TOOLS,
  LAB_TOOLS,
  PACKAGE_TOOLS,
  RUN_TOOLS,
} from './debian-packages.ts';
import { installPackages, type PackageScope } from './install-npm-packages.ts';
import { HELP } from './npm-script-help.ts';
import { prepareStart } from './prepare-start.ts';
import { buildAegis, returnToOwner, runBuild } from './run-build.ts';
import { fail } from './supported-node.mjs';

const root = dirname(import.meta.dirname);
const [verb = '', ...rest] = process.argv.slice(2);

async function install(scope?: PackageScope): Promise<void> {
  const problem = await installPackages(root, scope);
  returnToOwner('node_modules');
  if (problem !== null) fail(problem);
}

async function installAndBuild(scope?: PackageScope): Promise<void> {
  await install(scope);
  if (!runBuild()) fail('The build failed; see the errors above.');
}

/** @param script The program's path from the project's root. */
function runProgram(script: string, args: readonly string[], node = process.execPath): never {
  const { status } = spawnSync(node, [join(root, script), ...args], {
    cwd: root,
    stdio: 'inherit',
  });
  process.exit(status ?? 1);
}

/**
 * Runs a benchmark or soak test, and the routers that it starts, with the Node binary that the .deb
 * and .rpm packages contain.
 */
async function runOnShippedNode(script: string, args: readonly string[]): Promise<never> {
  const { fetchShippedNode } = await import('../deploy/package/fetch-npm-package.ts');
  let node: string;
  try {
    node = fetchShippedNode();
  } catch (error) {
    fail(
      `Cannot download the Node version that the packages contain: ${errorText(error)}\nCheck that the npm registry is reachable, and try again.`,
    );
  }
  runProgram(script, args, node);
}

/**
 * Benchmarks for `npm run bench -- NAME`, each with its script and any extra tools that it needs.
 */
const BENCHMARKS: Readonly<Record<string, [script: string, tools: Tools]>> = {
  cni: ['bench/cni/attach.ts', { '/usr/lib/cni/bridge': 'containernetworking-plugins' }],
  npc: ['bench/npc/enforcement.ts', {}],
  'take-over': ['bench/take-over.ts', {}],
  publish: ['bench/publish.ts', { ssh: 'openssh-client' }],
  lanes: ['bench/lanes.ts', {}],
  growth: ['bench/growth/run.ts', { nebula: 'nebula' }],
  interfaces: [
    'bench/interfaces.ts',
    {
      dockerd: 'docker.io',
      busybox: 'busybox',
      dig: 'bind9-dnsutils',
      '/usr/lib/cni/bridge': 'containernetworking-plugins',
    },
  ],
  limits: ['bench/limits/run.ts', {}],
  outages: ['bench/outages.ts', { conntrack: 'conntrack', nebula: 'nebula' }],
  paths: ['bench/paths/run.ts', { ...PACKAGE_TOOLS, ethtool: 'ethtool', iptables: 'iptables' }],
  memory: ['bench/micro/memory.ts', {}],
  mesh: ['bench/mesh.ts', {}],
  scale: ['bench/scale/run.ts', {}],
  members: ['bench/members/run.ts', {}],
  messages: ['bench/messages.ts', {}],
  ipam: ['bench/ipam/hosts.ts', {}],
};

/** Soak tests for `npm run soak -- NAME`. */
const SOAK_TESTS: Readonly<Record<string, string>> = {
  transfers: 'test/soak/transfers.ts',
  npc: 'test/soak/npc.ts',
  isolation: 'test/soak/isolation.ts',
  hosts: 'test/soak/hosts.ts',
  homes: 'test/soak/homes.ts',
  wire: 'test/soak/wire.ts',
  churn: 'bench/growth/churn.ts',
};

const [name = '', ...others] = rest;
const benchmark = Object.hasOwn(BENCHMARKS, name) ? BENCHMARKS[name] : undefined;
const soakTest = Object.hasOwn(SOAK_TESTS, name) ? SOAK_TESTS[name] : undefined;
const chaosMode = ['cluster', 'docker'].find((mode) => rest.includes(`--${mode}`));
const chaos = chaosMode ? `test/chaos/${chaosMode}/run.ts` : 'test/chaos/run.ts';
const asksHelp = rest.some((arg) => arg === '--help' || arg === '-h');
if (asksHelp && Object.hasOwn(HELP, verb)) {
  console.log(HELP[verb]);
  process.exit();
}
if (rest.some((arg) => /^weave-[\w-]{32,}$/.test(arg))) {
  fail(
    'Do not pass the token as an argument, because other users of this host could see it in the process list. Omit it, and you will be prompted for it.',
  );
}
if (asksHelp) {
  // The other programs print their own help, for which they need no system tools.
  await installAndBuild();
  const programs: Record<string, string> = {
    chaos,
    bench: 'bench/run.ts',
    soak: 'test/soak/run.ts',
  };
  runProgram(programs[verb] ?? 'deploy/package/build.ts', rest);
} else if (verb === 'start') {
  // If the user types `npm start --demo` instead of `npm start -- --demo`, npm passes the option as
  // the environment variable `npm_config_demo`. Honour that variable too, so that a real router is
  // not launched by mistake.
  const flags = ['demo', 'keep'].filter((flag) => process.env[`npm_config_${flag}`] === 'true');
  const args = [...rest, ...flags.map((flag) => `--${flag}`)];
  await prepareStart(root, args, () => installAndBuild('runtime'));
  runProgram('dist/scripts/start.js', args);
} else if (verb === 'stop') {
  // Do not rebuild if a build exists, so that a compile error cannot prevent the user from stopping
  // the router.
  if (!existsSync(join(root, 'dist/scripts/stop.js'))) {
    if (rest.length === 0 && !['/run/weave', '/etc/weave'].some(existsSync)) {
      console.log('Weave Net is not running.');
      process.exit();
    }
    await installAndBuild('runtime');
  }
  runProgram('dist/scripts/stop.js', rest);
} else if (verb === 'test') {
  // The runner builds the bundles itself, if the selected tests need them.
  await install();
  runProgram('test/run.ts', rest);
} else if (verb === 'chaos') {
  installTools({ ...RUN_TOOLS, ...CHAOS_TOOLS, ...(chaosMode === 'docker' && { runc: 'runc' }) });
  await installAndBuild();
  runProgram(chaos, rest);
} else if (verb === 'bench' && benchmark !== undefined) {
  const [program, tools] = benchmark;
  installTools({ ...RUN_TOOLS, ...LAB_TOOLS, ...tools });
  await installAndBuild();
  if (name === 'paths') buildAegis();
  await runOnShippedNode(program, others);
} else if (verb === 'bench') {
  installTools({ ...RUN_TOOLS, ...LAB_TOOLS, ...PACKAGE_TOOLS, ...BENCH_PEERS, ...BENCH_TOOLS });
  await installAndBuild();
  buildAegis();
  await runOnShippedNode('bench/run.ts', rest);
} else if (verb === 'soak') {
  installTools({ ...RUN_TOOLS, ...LAB_TOOLS });
  await installAndBuild();
  await runOnShippedNode(soakTest ?? 'test/soak/run.ts', soakTest === undefined ? rest : others);
} else if (verb === 'package') {
  const target = /--architecture[= ](\S+)/.exec(rest.join(' '))?.[1] ?? '';
  const isCross = target !== process.arch && ['x64', 'arm64', 'all'].includes(target);
  installTools({ ...PACKAGE_TOOLS, ...(isCross && CROSS_TOOLS) });
  await installAndBuild();
  buildAegis();
  runProgram('deploy/package/build.ts', rest);
} else if (verb === 'release') {
  await installAndBuild();
  runProgram('scripts/release.ts', rest);
} else {
  fail('Usage: bootstrap.mjs start|stop|test|chaos|bench|soak|package|release [ARGUMENT...]');
}
