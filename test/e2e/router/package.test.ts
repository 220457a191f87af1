/**
 * Builds the executables with `npm run package`, and runs them without the test machine's Node.
 *
 * @tools aegis binutils cross-compiler qemu-aarch64
 */

import assert from 'node:assert/strict';
import { cpSync, existsSync, symlinkSync } from 'node:fs';
import { arch } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { WEAVER } from '../../support/bundles.ts';
import { e2e } from '../../support/e2e.ts';
import { addressOf, CniRuntime } from '../../support/lab/cni.ts';
import type { Host, RouterKind } from '../../support/lab/host.ts';
import { ownRouter } from '../../support/lab/host.ts';
import { getAddressOwners } from '../../support/lab/ipam.ts';
import { buildPackages } from '../../support/lab/packages.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { inOuterNetwork } from '../../support/outer-network.ts';
import { requireTool } from '../../support/requirements.ts';
import { type RunResult, run } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';

const BUILD_TIMEOUT_MS = 180_000;
const RANGE = '10.38.0.0/16';
const ARGS = ['--ipalloc-range', RANGE, '--ipalloc-default-subnet', RANGE];
/** An environment whose PATH contains neither Node nor npm. */
const BARE = { PATH: '/usr/sbin:/sbin:/bin' };

// Fail immediately if the npm registry is unreachable.
process.env['npm_config_fetch_retries'] = '0';

/** Adds the loaders of the native libraries, which a package has only inside its bundles. */
const addLoaders = (lib: string): void =>
  cpSync(join(projectRoot, 'lib'), join(lib, 'lib'), { recursive: true });

/** Libraries from Debian's cross toolchain, which QEMU needs to run arm64 binaries on x64. */
const ARM64_LIBRARIES = '/usr/aarch64-linux-gnu';
const ON_ARM64 = arch() === 'arm64' ? [] : ['qemu-aarch64', '-L', ARM64_LIBRARIES];

function requireArm64(t: TestContext): boolean {
  if (arch() === 'arm64') return true;
  if (!requireTool(t, 'qemu-aarch64')) return false;
  if (existsSync(`${ARM64_LIBRARIES}/lib/libstdc++.so.6`)) return true;
  t.skip('needs the packages libc6-arm64-cross and libstdc++6-arm64-cross');
  return false;
}

e2e(
  'the packaged weaver and weave executables run without a system Node installation',
  [],
  async (lab, t) => {
    if (!requireTool(t, 'strip')) return;
    const { packages } = await buildPackages(t, arch());
    const folder = join(packages, `weave-linux-${arch()}`);
    const weaver = join(folder, 'weaver');
    const weave = join(folder, 'weave');
    const packaged: RouterKind = {
      argv: (host, options) => {
        const argv = ownRouter.argv(host, options);
        return [weaver, ...argv.slice(argv.indexOf(WEAVER) + 1)];
      },
      env: () => BARE,
    };
    const [h1] = switchedHosts(lab, 1, { kinds: [packaged] }).hosts as [Host];
    assert.match((await run([weaver, '--version'])).stdout, /^weave \d+\.\d+\.\d+/);
    // The CNI wrapper installed by `weave setup` runs this command.
    const lib = join(folder, 'lib');
    const plugin = [
      join(lib, 'node'),
      join(lib, 'dist/workloads/cni/plugin/weave-net.cjs'),
      'weave-ipam',
    ];
    const asked = await run(plugin, { env: { ...BARE, CNI_COMMAND: 'VERSION' } });
    assert.match(asked.stdout, /"supportedVersions"/, asked.stderr);
    // The native libraries still load after they have been stripped.
    addLoaders(lib);
    const print = `
    const { loadAesGcmBackend } = await import('${lib}/lib/sys/crypto/load-aead.ts');
    const { loadSodiumNativeSecretbox } = await import('${lib}/lib/sys/crypto/secretbox.ts');
    console.log(loadAesGcmBackend().libraryName, (await loadSodiumNativeSecretbox())?.libraryName);`;
    const loaded = await run([join(lib, 'node'), '--input-type=module', '--eval', print]);
    assert.match(loaded.stdout, /^OpenSSL 3\S+ sodium-native$/m, loaded.stderr);
    await h1.startRouter({ args: ARGS });
    // These commands exercise the control API, IPAM and a worker thread.
    const command = [weave, '--socket', h1.socketPath];
    const status = await run([...command, 'status'], { env: BARE });
    assert.match(status.stdout, /Service: router[\s\S]*Range: 10\.38\.0\.0\/16/);
    const exposed = await run([...command, 'expose'], { env: BARE });
    assert.match(exposed.stdout, /^10\.38\.\d+\.\d+\n$/, exposed.stderr);
  },
);

e2e(
  'the arm64 packages of weaver and weave start and load their native libraries',
  [],
  async (_lab, t) => {
    const strip = arch() === 'arm64' ? 'strip' : 'aarch64-linux-gnu-strip';
    if (!requireArm64(t) || !requireTool(t, strip)) return;
    const { packages } = await buildPackages(t, 'arm64');
    const lib = join(packages, 'weave-linux-arm64/lib');
    const start = (entry: string, ...args: string[]): Promise<RunResult> =>
      run([...ON_ARM64, join(lib, 'node'), join(lib, 'dist', entry), ...args], {
        timeoutMs: 60_000,
      });
    for (const [entry, argument] of [
      ['router/main.js', '--version'],
      ['cli/weave.js', 'version'],
    ] as const) {
      const result = await start(entry, argument);
      assert.match(result.stdout, /^weave \d/, `${entry}: ${result.stderr}`);
    }
    // The loader falls back to node:crypto if a library's output differs, so this also verifies the
    // ciphers.
    addLoaders(lib);
    const print = `
    const { loadAesGcmBackend } = await import('${lib}/lib/sys/crypto/load-aead.ts');
    const { loadAegisBackend } = await import('${lib}/lib/sys/crypto/aegis.ts');
    console.log(loadAesGcmBackend().libraryName, loadAegisBackend()?.libraryName);`;
    const node = [...ON_ARM64, join(lib, 'node'), '--input-type=module'];
    const { stdout } = await run([...node, '--eval', print], { timeoutMs: 60_000 });
    const aegis = existsSync(join(lib, 'dist/aegis/arm64.so')) ? 'libaegis' : 'undefined';
    assert.match(stdout, new RegExp(`^OpenSSL 3\\S+ ${aegis}$`, 'm'));
    // --check-config loads the daemon's startup code, including its native libraries.
    const check = await start('router/main.js', '--check-config', '--port', '0');
    assert.match(check.stderr, /--port/);
    const plugin = [
      ...ON_ARM64,
      join(lib, 'node'),
      join(lib, 'dist/workloads/cni/plugin/weave-net.cjs'),
    ];
    const version = await run(plugin, { env: { CNI_COMMAND: 'VERSION' }, timeoutMs: 60_000 });
    assert.match(version.stdout, /"supportedVersions"/, version.stderr);
  },
);

/** The image may take 250 MB, of which 110 MB are reserved for Debian and the reference plugins. */
const MAX_IMAGE_FILES_BYTES = 140e6;

e2e(
  "the container image's files fit their size limit, and its CNI plugin works",
  [],
  async (lab, t) => {
    if (!requireTool(t, 'strip')) return;
    const out = join(lab.folder, 'image');
    const argv = inOuterNetwork([
      process.execPath,
      join(projectRoot, 'deploy/package/assemble-container-image.ts'),
      '--out',
      out,
    ]);
    const { code, stderr } = await run(argv, { timeoutMs: BUILD_TIMEOUT_MS });
    if (code !== 0 && /npm (error|ERR!)/.test(stderr)) {
      t.skip(`needs Node from the npm registry: ${stderr.slice(0, 200)}`);
      return;
    }
    assert.equal(code, 0, stderr);
    const bytes = Number.parseInt((await run(['du', '--bytes', '--summarize', out])).stdout, 10);
    assert.ok(bytes <= MAX_IMAGE_FILES_BYTES, `the files take ${bytes} bytes`);
    const node = join(out, 'node');
    const plugin = join(out, 'dist/workloads/cni/plugin/weave-net.cjs');
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const runtime = new CniRuntime(h1, [node, plugin]);
    const pod = runtime.pod('p1');
    assert.equal((await runtime.call('ADD', pod)).result?.code, 11);
    await h1.startRouter({ args: ARGS });
    const added = await runtime.ok('ADD', pod);
    await runtime.ok('CHECK', pod, { prevResult: added });
    assert.ok((await getAddressOwners(h1)).has(addressOf(added)));
    await runtime.ok('DEL', pod);
    assert.ok(!(await getAddressOwners(h1)).has(addressOf(added)));
    // When invoked as weave-ipam, the plugin allocates addresses without creating an interface.
    const link = join(out, 'weave-ipam');
    symlinkSync(plugin, link);
    const granted = await new CniRuntime(h1, [node, link]).ok('ADD', pod);
    assert.deepEqual(
      [granted.ips?.length, granted.interfaces],
      [2, undefined],
      'one address per IP family',
    );
    await h1.stopRouter();
    await runtime.ok('DEL', pod);
  },
);
