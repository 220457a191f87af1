#!/usr/bin/env node
/**
 * Entry point of `npm start`, `npm test` and the `chaos`, `bench`, `soak`, `package` and `release`
 * scripts. It installs missing tools and packages, builds the project, and runs the compiled
 * program. This file is plain JavaScript because it runs before anything is installed or built.
 */

import { spawnSync } from 'node:child_process';
import { existsSync, readFileSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build } from './build.mjs';
import {
  BENCH_PEERS,
  BENCH_TOOLS,
  CHAOS_TOOLS,
  CROSS_TOOLS,
  confirmInstall,
  installTools,
  LAB_TOOLS,
  NODE_LIBRARIES,
  PACKAGE_TOOLS,
  RUN_TOOLS,
} from './debian-packages.mjs';
import { installNode, installPackages } from './install-npm-packages.mjs';
import { fail, prepareStart } from './prepare-start.mjs';
import { isSupportedNode } from './supported-node.mjs';

const root = dirname(dirname(fileURLToPath(import.meta.url)));
const [verb, ...rest] = process.argv.slice(2);

/**
 * Re-executes this script with a newer Node if the current one is too old. Debian 12 ships Node 18.
 */
async function requireCurrentNode() {
  const { engines, cpu } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
  if (!cpu.includes(process.arch)) {
    const why = `This Node binary is for ${process.arch}, but Weave Net supports only ${cpu.join(' and ')}`;
    fail(`${why}. On a Raspberry Pi, install the 64-bit operating system.`);
  }
  if (isSupportedNode(engines.node)) return;
  const tooOld = `Node ${process.versions.node} is too old; this program needs ${engines.node}.`;
  console.error(`${tooOld} Downloading a newer version into this directory …`);
  const node = await installNode(root);
  if (node === null) {
    fail(
      'The download failed. Install the weave-net package, which includes Node, or install a current Node from https://nodejs.org/en/download.',
    );
  }
  if (spawnSync(node, ['--version']).status !== 0) installTools(NODE_LIBRARIES);
  const result = spawnSync(node, process.argv.slice(1), { stdio: 'inherit' });
  process.exit(result.status ?? 1);
}

/** @param scope `runtime` or `development`; see `build`. */
async function installAndBuild(scope) {
  const problem = await installPackages(root, scope);
  const isBuilt = problem === null && build(scope);
  // After `sudo npm start`, the clone's owner must still be able to install and build the rest.
  const { uid, gid } = statSync(root);
  if (process.getuid() === 0 && uid !== 0)
    spawnSync('chown', ['-hR', `${uid}:${gid}`, 'node_modules', 'dist'], { cwd: root });
  if (!isBuilt) fail(problem ?? 'The build failed; see the errors above.');
}

/**
 * Reports whether npm runs `prepare` in order to pack or link this directory. It also runs that
 * script after installing the directory's own dependencies, which needs no build.
 */
function isPacking() {
  const { env } = process;
  const isGlobal = env.npm_config_global === 'true' || env.npm_config_location === 'global';
  const isOwnInstall = env.npm_command !== 'pack' && env.npm_config_local_prefix === root;
  // For a Git URL, npm runs `npm install` in a temporary clone, with this variable. Before npm 12,
  // it inherits --global, and would replace the package with a link to that short-lived clone.
  if (env._PACOTE_NO_PREPARE_ === undefined) return isGlobal || !isOwnInstall;
  if (isGlobal && env.npm_config_install_links !== 'true')
    fail('npm needs one more option for a global install from Git. Add: --install-links');
  return false;
}

/** Runs the linters of `npm run check`, and exits if one fails. */
function lint() {
  for (const [linter, ...args] of [['biome', 'check', '.'], ['knip']]) {
    const argv = [join(root, 'node_modules/.bin', linter), ...args];
    const { status } = spawnSync(process.execPath, argv, { cwd: root, stdio: 'inherit' });
    if (status !== 0) fail(`No tests were run, because ${linter} failed; see the errors above.`);
  }
}

/**
 * Installs the tools that the selected test files require. Large tools are only installed with the
 * user's consent.
 */
async function installTestTools(args) {
  const runner = join(root, 'dist/test/runner');
  const { parseRunOptions, UsageError } = await import(join(runner, 'run-options.js'));
  const { selectFiles, declaredTools } = await import(join(runner, 'plan.js'));
  const { NETWORK_TOOLS, requiredPackages } = await import(join(runner, 'tools.js'));
  let options;
  try {
    options = parseRunOptions(args);
  } catch (error) {
    // The test runner reports usage errors itself.
    if (error instanceof UsageError) return;
    throw error;
  }
  const names = declaredTools(selectFiles(options));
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
  const hasConsent = options.yes || !['', '0', 'false'].includes(process.env.CI ?? '');
  const withLarge = options.allTools && (hasConsent || (await confirmInstall(large)));
  if (options.allTools && !withLarge)
    console.error('Tests that need these packages will be skipped.');
  installTools(withLarge ? { ...small, ...large } : small);
  if (withLarge && needsAegis) buildAegis();
}

/** Reports whether systemd would start a service when its package is installed. */
function startsNewServices() {
  if (!existsSync('/run/systemd/system')) return false;
  // See invoke-rc.d(8). The status 101 means that the action is forbidden.
  return spawnSync('/usr/sbin/policy-rc.d', ['firewalld', 'start']).status !== 101;
}

/**
 * Compiles the AEGIS-256 library, which the packages, package tests and benchmarks use. If
 * compilation fails, the router falls back to AES-GCM.
 */
function buildAegis() {
  const script = join(root, 'deploy/package/libaegis.sh');
  const { status } = spawnSync('sh', [script, join(root, 'dist')], { stdio: 'inherit' });
  if (status !== 0) console.error('Continuing without the AEGIS-256 cipher.');
}

function runBuilt(script, args, node = process.execPath) {
  const result = spawnSync(node, [join(root, 'dist', script), ...args], {
    cwd: root,
    stdio: 'inherit',
  });
  process.exit(result.status ?? 1);
}

/**
 * Runs a benchmark or soak test, and the routers that it starts, with the Node binary that the .deb
 * and .rpm packages contain.
 */
async function runOnShippedNode(script, args) {
  const { fetchShippedNode } = await import(join(root, 'dist/bench/shipped-router.js'));
  let node;
  try {
    node = fetchShippedNode();
  } catch (error) {
    fail(
      `Cannot download the Node version that the packages contain: ${error.message}\nCheck that the npm registry is reachable, and try again.`,
    );
  }
  runBuilt(script, args, node);
}

/**
 * Benchmarks for `npm run bench -- NAME`, each with its script and any extra tools that it needs.
 */
const BENCHMARKS = {
  cni: ['bench/cni/attach.js', { '/usr/lib/cni/bridge': 'containernetworking-plugins' }],
  npc: ['bench/npc/enforcement.js', {}],
  'take-over': ['bench/take-over.js', {}],
  publish: ['bench/publish.js', { ssh: 'openssh-client' }],
  lanes: ['bench/lanes.js', {}],
  growth: ['bench/growth/run.js', { nebula: 'nebula' }],
  interfaces: [
    'bench/interfaces.js',
    {
      dockerd: 'docker.io',
      busybox: 'busybox',
      dig: 'bind9-dnsutils',
      '/usr/lib/cni/bridge': 'containernetworking-plugins',
    },
  ],
  limits: ['bench/limits/run.js', {}],
  outages: ['bench/outages.js', { conntrack: 'conntrack', nebula: 'nebula' }],
  paths: ['bench/paths/run.js', { ...PACKAGE_TOOLS, ethtool: 'ethtool', iptables: 'iptables' }],
  memory: ['bench/micro/memory.js', {}],
  mesh: ['bench/mesh.js', {}],
  scale: ['bench/scale/run.js', {}],
  members: ['bench/members/run.js', {}],
  messages: ['bench/messages.js', {}],
  ipam: ['bench/ipam/hosts.js', {}],
};

/** Soak tests for `npm run soak -- NAME`. */
const SOAK_TESTS = {
  transfers: 'test/soak/transfers.js',
  npc: 'test/soak/npc.js',
  isolation: 'test/soak/isolation.js',
  hosts: 'test/soak/hosts.js',
  homes: 'test/soak/homes.js',
  wire: 'test/soak/wire.js',
  churn: 'bench/growth/churn.js',
};

const START_HELP = `npm start [-- OPTION...]
  As root: installs what is missing, builds, launches an encrypted router on this host, and prints its
  address, the join command and the dashboard URL. OPTION is any option of \`weave launch\`.
  With systemd, it installs or upgrades weave.service and the \`weave\` command.
  Without root, or if a router cannot run here: runs the demo.
echo TOKEN | npm start -- join PEER [OPTION...]
  Launches a router that joins PEER's network. \`npm start\` on PEER prints this command.
npm start -- join-token [--hand-over]
  Prints a new join command: for a worker, or for a host that takes this host's place as the admin.
npm start -- PEER... [OPTION...]
  Launches a router on a host that already has the network's password in /etc/weave/password.
npm start -- --demo [--keep]
  Connects two hosts in private namespaces and measures the overlay. It needs no root and changes
  nothing outside this directory. --keep serves their dashboard until you press Ctrl+C.
  Without namespaces or a TAP device, it connects two hosts in one process instead.

\`npm stop\` stops the router. After the first start, \`./weave launch --help\` lists all options.`;

const STOP_HELP = `npm stop [-- --purge [--yes]]
  Stops the router, disables its service and removes its unused Docker networks. The bridge,
  addresses and password are kept for the next \`npm start\`.
  --purge also leaves the network and removes everything that \`npm start\` installed or created.
  On the only admin of other hosts, it asks first. --yes answers that question.`;

const TEST_HELP = `npm test [-- OPTION...]
  Builds, installs a few small tools, and runs the short suite, which takes a few minutes.
  Without root it uses a user namespace. Tests that cannot run here are skipped with the reason.
npm test -- [GROUP...] [--only TEXT] [OPTION...]
  Runs the files that \`npm run verify\` has in these groups, or any file whose path contains TEXT.
  GROUP is structure, unit, sim, e2e, interop, cluster, boot, arm64, chaos or fuzz.
  It lists the large packages that they need, and asks before installing them.
npm run verify [-- GROUP... | --only TEXT]
  Runs the release check, which takes over two hours, and writes a report in .tmp/verify/.
  After an interruption, it continues with the files that have no result for this commit.
npm run explore [-- GROUP... | --only TEXT] [--minutes 60]
  Looks for new bugs with new seeds, other Docker engines and the remaining files, in rotation.

Options:
  --ci                 Run the linters and the tests of .ci/run. An unexpected skip fails.
  --all-tools          Also install the large tools that a few tests of the short suite need.
  --yes                Install large tools without asking. Setting CI has the same effect.
  --verbose            Print every test.
  --thorough           Run random searches at full length.
  --in-kernel          Use the kernel path in end-to-end tests that work on either path.
  --underlay 4|6|both  Choose the address families of the hosts in end-to-end tests.

test/README.md has the details.`;

const RELEASE_HELP = `npm run release
  Builds all release artefacts in dist-release/, if \`npm run verify\` passed on this code. Set
  IMAGE_REPOSITORY to the name under which the image will be published.
  docs/development/releasing.md has the details, and shows how to sign the files.`;

/** Help texts that can be printed without installing or building anything. */
const HELP = { start: START_HELP, stop: STOP_HELP, test: TEST_HELP, release: RELEASE_HELP };

const [name, ...others] = rest;
const chaosMode = ['cluster', 'docker'].find((mode) => rest.includes(`--${mode}`));
const chaos = chaosMode ? `test/chaos/${chaosMode}/run.js` : 'test/chaos/run.js';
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
if (verb === 'prepare' && !isPacking()) process.exit();
await requireCurrentNode();
if (asksHelp) {
  // The help text of the other commands comes from their compiled programs. Build the project in
  // order to print it, but do not install any system tools.
  await installAndBuild();
  const programs = { chaos, bench: 'bench/run.js', soak: 'test/soak/run.js' };
  runBuilt(programs[verb] ?? 'deploy/package/build.js', rest);
} else if (verb === 'start') {
  // If the user types `npm start --demo` instead of `npm start -- --demo`, npm passes the option as
  // the environment variable `npm_config_demo`. Honour that variable too, so that a real router is
  // not launched by mistake.
  const flags = ['demo', 'keep'].filter((flag) => process.env[`npm_config_${flag}`] === 'true');
  const args = [...rest, ...flags.map((flag) => `--${flag}`)];
  await prepareStart(root, args, () => installAndBuild('runtime'));
  runBuilt('scripts/start.js', args);
} else if (verb === 'prepare') {
  await installAndBuild('runtime');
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
  runBuilt('scripts/stop.js', rest);
} else if (verb === 'test') {
  await installAndBuild();
  if (rest.includes('--ci') || rest.includes('--verify')) lint();
  await installTestTools(rest);
  runBuilt('test/run.js', rest);
} else if (verb === 'chaos') {
  installTools({ ...RUN_TOOLS, ...CHAOS_TOOLS, ...(chaosMode === 'docker' && { runc: 'runc' }) });
  await installAndBuild();
  runBuilt(chaos, rest);
} else if (verb === 'bench' && Object.hasOwn(BENCHMARKS, name ?? '')) {
  const [program, tools] = BENCHMARKS[name];
  installTools({ ...RUN_TOOLS, ...LAB_TOOLS, ...tools });
  await installAndBuild();
  if (name === 'paths') buildAegis();
  await runOnShippedNode(program, others);
} else if (verb === 'bench') {
  installTools({ ...RUN_TOOLS, ...LAB_TOOLS, ...PACKAGE_TOOLS, ...BENCH_PEERS, ...BENCH_TOOLS });
  await installAndBuild();
  buildAegis();
  await runOnShippedNode('bench/run.js', rest);
} else if (verb === 'soak') {
  installTools({ ...RUN_TOOLS, ...LAB_TOOLS });
  await installAndBuild();
  if (Object.hasOwn(SOAK_TESTS, name ?? '')) await runOnShippedNode(SOAK_TESTS[name], others);
  await runOnShippedNode('test/soak/run.js', rest);
} else if (verb === 'package') {
  const target = /--architecture[= ](\S+)/.exec(rest.join(' '))?.[1];
  const isCross = target !== process.arch && ['x64', 'arm64', 'all'].includes(target);
  installTools({ ...PACKAGE_TOOLS, ...(isCross && CROSS_TOOLS) });
  await installAndBuild();
  buildAegis();
  runBuilt('deploy/package/build.js', rest);
} else if (verb === 'release') {
  await installAndBuild();
  runBuilt('scripts/release.js', rest);
} else {
  fail('Usage: bootstrap.mjs start|stop|test|chaos|bench|soak|package|release [ARGUMENT...]');
}
