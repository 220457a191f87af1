/** Tests how the node pod asks containerd for its CNI directories. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http2';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import {
  type CniDirectories,
  findCniDirectories,
} from '../../../../../features/kubernetes/node/cni-directories.ts';
import { StatusResponseSchema } from '../../../../../features/kubernetes/runtime/generated/cri_pb.ts';
import { silentLogger } from '../../../../../lib/core/log.ts';
import { DISTRIBUTIONS } from '../../../../support/distributions.ts';
import { encodeProtobuf } from '../../../../support/fakes/container-runtime.ts';

const SETTINGS = { PluginDirs: ['/usr/lib/cni'], PluginConfDir: '/etc/cni/net.d', Prefix: 'eth' };

/**
 * Simulates a node where a containerd shim is an ancestor of process 100, and returns the CNI
 * directories found.
 * @param cut The number of connections that the runtime closes without replying.
 */
async function find(
  t: TestContext,
  {
    namespace = 'k8s.io',
    settings = SETTINGS as object | null,
    address = '/run/c.sock',
    socket = '/run/c.sock',
    cut = 0,
  } = {},
): Promise<CniDirectories> {
  const folder = mkdtempSync(join(tmpdir(), 'runtime-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const proc = join(folder, 'proc');
  const host = join(folder, 'host');
  for (const path of [
    'usr/lib/cni',
    'opt/cni/bin',
    'etc/cni/net.d',
    'run',
    'var',
    dirname(socket),
  ]) {
    mkdirSync(join(host, path), { recursive: true });
  }
  // An absolute symlink on the host, which would resolve to the wrong directory inside a
  // container.
  symlinkSync('/run', join(host, 'var/run'));
  const shim = ['/usr/bin/containerd-shim-runc-v2', '-namespace', namespace, '-id', 'a'];
  for (const [pid, parent, words] of [
    ['100', '90', ['node', 'weave-kube.js']],
    ['90', '50', ['tini', '--', 'node']],
    ['50', '1', [...shim, '-address', address]],
  ] as const) {
    mkdirSync(join(proc, pid), { recursive: true });
    writeFileSync(join(proc, pid, 'cmdline'), `${words.join('\0')}\0`);
    writeFileSync(join(proc, pid, 'stat'), `${pid} (a) b) S ${parent} ${pid} 0`);
  }
  symlinkSync('100', join(proc, 'self'));
  symlinkSync(host, join(proc, '50/root'));
  const server = createServer((request, response) => {
    assert.equal(request.url, '/runtime.v1.RuntimeService/Status');
    response.setHeader('content-type', 'application/grpc');
    const info = settings === null ? {} : { cniconfig: JSON.stringify(settings) };
    const message = encodeProtobuf(StatusResponseSchema, { info });
    const prefix = Buffer.alloc(5);
    prefix.writeUInt32BE(message.length, 1);
    response.end(Buffer.concat([prefix, message]));
  });
  let calls = 0;
  server.on('session', (session) => ++calls <= cut && session.destroy());
  await new Promise<void>((resolve) => server.listen(join(host, socket), resolve));
  t.after(() => server.close());
  const mounted = {
    pluginDirectory: join(folder, 'bin'),
    pluginDirectoryOnHost: '/opt/cni/bin',
    configDirectory: join(folder, 'net.d'),
  };
  symlinkSync(join(host, 'opt/cni/bin'), mounted.pluginDirectory);
  symlinkSync(join(host, 'etc/cni/net.d'), mounted.configDirectory);
  const found = await findCniDirectories(mounted, proc, silentLogger, async () => {});
  const nameOf = (path: string): string => path.slice(folder.length);
  return {
    ...found,
    pluginDirectory: nameOf(found.pluginDirectory),
    configDirectory: nameOf(found.configDirectory),
  };
}

const MOUNTED = {
  pluginDirectory: '/bin',
  pluginDirectoryOnHost: '/opt/cni/bin',
  configDirectory: '/net.d',
};

test('node setup uses the CNI directories that containerd reports, such as those on Debian and MicroK8s', async (t) => {
  const reported = {
    pluginDirectory: '/proc/50/root/usr/lib/cni',
    pluginDirectoryOnHost: '/usr/lib/cni',
  };
  assert.deepEqual(await find(t), { ...MOUNTED, ...reported });
  assert.deepEqual(await find(t, { address: '/var/run/c.sock' }), { ...MOUNTED, ...reported });
  assert.deepEqual(
    await find(t, { cut: 3 }),
    { ...MOUNTED, ...reported },
    'while containerd is restarting',
  );
  const settings = { ...SETTINGS, PluginConfDir: '/var/snap/microk8s/current/args/cni-network' };
  const configDirectory = `/proc/50/root${settings.PluginConfDir}`;
  assert.deepEqual(await find(t, { settings }), { ...reported, configDirectory });
});

test('node setup uses the mounted CNI directories unless the container runtime reports different ones', async (t) => {
  const settings = { ...SETTINGS, PluginDirs: ['/usr/lib/cni', '/opt/cni/bin'] };
  assert.deepEqual(await find(t, { settings }), MOUNTED);
  assert.deepEqual(await find(t, { settings: null }), MOUNTED);
  // containerd's CNI settings do not apply when Docker is the runtime.
  assert.deepEqual(await find(t, { namespace: 'moby' }), MOUNTED);
  assert.deepEqual(await find(t, { address: '/run/nobody.sock' }), MOUNTED);
});

for (const [name, { socket, cni }] of Object.entries(DISTRIBUTIONS)) {
  test(`node setup finds the runtime's socket and CNI directories of ${name}`, async (t) => {
    const [plugins, configuration] = cni ?? ['/opt/cni/bin', '/etc/cni/net.d'];
    const settings = { ...SETTINGS, PluginDirs: [plugins], PluginConfDir: configuration };
    const own = {
      pluginDirectory: `/proc/50/root${plugins}`,
      pluginDirectoryOnHost: plugins,
      configDirectory: `/proc/50/root${configuration}`,
    };
    assert.deepEqual(await find(t, { address: socket, socket, settings }), cni ? own : MOUNTED);
    // The mounted directories are also the result of a failed query, so check with other ones.
    const other = await find(t, { address: socket, socket });
    assert.equal(other.pluginDirectoryOnHost, '/usr/lib/cni');
  });
}
