/**
 * Tests installing the CNI plugin and its configuration on the host, and how a reboot affects them.
 */
import assert from 'node:assert/strict';
import {
  chmodSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  symlinkSync,
  watch,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { HostCommandRunner } from '../../../../../features/kubernetes/node/host-command-runner.ts';
import { NodeFileManager } from '../../../../../features/kubernetes/node/node-file-manager.ts';
import { buildConflist } from '../../../../../lib/api/cni-conflist-update.ts';
import { silentLogger } from '../../../../../lib/core/log.ts';
import { formatProblem, type Problem } from '../../../../../lib/core/problem.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { WEAVE_NET } from '../../../../support/lab/cni.ts';
import { requireNetns, requireRoot, requireTool } from '../../../../support/requirements.ts';
import { runSync } from '../../../../support/shell.ts';
import { waitFor } from '../../../../support/wait.ts';
import { addNetns } from '../../../lib/sys/netns-lab.ts';

interface FakeHost {
  readonly files: NodeFileManager;
  readonly bin: string;
  readonly conflist: string;
  readonly run: string;
  readonly plugin: string;
  /** Mount point of the host's /proc. */
  readonly proc: string;
}

/** Creates a fake host whose runtime looks for CNI plugins in the directory `plugins`. */
function fakeHost(t: TestContext, plugins = 'opt/cni/bin'): FakeHost {
  const root = mkdtempSync(join(tmpdir(), 'host-'));
  t.after(() => rmSync(root, { recursive: true }));
  const plugin = join(root, 'plugin');
  const run = join(root, 'run');
  mkdirSync(join(root, 'state'));
  writeFileSync(plugin, 'first');
  const dbPrefix = join(root, 'state/weave-net');
  const cniDirectories = {
    pluginDirectory: join(root, plugins),
    pluginDirectoryOnHost: `/${plugins.replace('proc/1/root/', '')}`,
    configDirectory: join(root, 'etc/cni/net.d'),
  };
  return {
    files: new NodeFileManager({
      hostRoot: root,
      cniDirectories,
      pluginPath: plugin,
      dbPrefix,
      runDirectory: run,
      hairpin: false,
      log: silentLogger,
    }),
    bin: cniDirectories.pluginDirectory,
    conflist: join(cniDirectories.configDirectory, '10-weave.conflist'),
    run,
    plugin,
    proc: join(root, 'proc'),
  };
}

/** Checks that the plugin answers a VERSION request inside the root directory `host`. */
function assertPluginRuns(host: string, plugin = '/opt/cni/bin/weave-net'): void {
  const output = runSync(['env', 'CNI_COMMAND=VERSION', 'chroot', host, plugin]);
  assert.match(output, /"supportedVersions"/);
}

const describe = (problem: Problem | null): string => (problem ? formatProblem(problem) : '');

test('node setup installs the CNI plugin as a single file and rewrites it only when it changes', async (t) => {
  const { files, bin, plugin } = fakeHost(t);
  mkdirSync(bin, { recursive: true });
  // Files left by an earlier version and by another program.
  writeFileSync(join(bin, 'weave-net'), 'old');
  writeFileSync(join(bin, 'bridge'), 'of another program');
  await files.installPlugin();
  const target = readlinkSync(join(bin, 'weave-net'));
  assert.equal(readlinkSync(join(bin, 'weave-ipam')), target);
  assert.equal(readFileSync(join(bin, 'weave-ipam'), 'utf8'), 'first');
  const { ino, mode } = statSync(join(bin, target));
  assert.equal(mode & 0o777, 0o755);
  await files.installPlugin();
  assert.equal(statSync(join(bin, target)).ino, ino, 'the same file');
  writeFileSync(plugin, 'second');
  await files.installPlugin();
  assert.equal(readFileSync(join(bin, 'weave-net'), 'utf8'), 'second');
  assert.equal(readdirSync(bin).length, 4, 'the replaced one is gone');
  await files.remove();
  assert.deepEqual(readdirSync(bin), ['bridge']);
});

test('missing reference CNI plugins are installed during setup and removed on uninstall', async (t) => {
  const { files, bin, plugin } = fakeHost(t);
  const reference = join(plugin, '../reference');
  mkdirSync(reference);
  for (const name of ['loopback', 'portmap']) writeFileSync(join(reference, name), `our ${name}`);
  mkdirSync(bin, { recursive: true });
  writeFileSync(join(bin, 'portmap'), 'of the host');
  await files.installPlugin();
  assert.equal(readFileSync(join(bin, 'loopback'), 'utf8'), 'our loopback');
  assert.equal(readFileSync(join(bin, 'portmap'), 'utf8'), 'of the host');
  writeFileSync(join(reference, 'loopback'), 'of the next version');
  await files.installPlugin();
  assert.equal(readFileSync(join(bin, 'loopback'), 'utf8'), 'of the next version');
  await files.remove();
  assert.deepEqual(readdirSync(bin), ['portmap']);
});

test('node setup does not install a CNI plugin that cannot run on the host', async (t) => {
  const { files, bin, plugin, proc } = fakeHost(t);
  // The fake host's root is empty, so the plugin's interpreter is missing.
  if (!requireTool(t, 'chroot')) return;
  mkdirSync(join(proc, '1/root/bin'), { recursive: true });
  mkdirSync(join(proc, '1/root/proc'));
  await assert.rejects(files.installPlugin(), /does not run from \/opt\/cni\/bin .* CNI_BIN_DIR/);
  assert.deepEqual(readdirSync(bin), []);
  copyFileSync(WEAVE_NET, plugin);
  await assert.rejects(
    files.installPlugin(),
    /the CNI plugin does not run on this node, either with the host's libraries \(.+\)/,
  );
  assert.deepEqual(readdirSync(bin), ['weave-c']);
  assert.ok(existsSync(plugin));
});

test('on a host without glibc, the CNI plugin is installed with a bundled copy of glibc', async (t) => {
  if (!requireRoot(t) || !requireTool(t, 'chroot')) return;
  const { files, bin, plugin, proc } = fakeHost(t);
  // The fake host contains only /proc, so it has no shell either.
  copyFileSync(WEAVE_NET, plugin);
  const host = join(proc, '1/root');
  mkdirSync(join(host, 'proc'), { recursive: true });
  mkdirSync(join(host, 'opt/cni/bin'), { recursive: true });
  mkdirSync(dirname(bin), { recursive: true });
  symlinkSync(join(host, 'opt/cni/bin'), bin);
  runSync(['mount', '-t', 'proc', 'proc', join(host, 'proc')]);
  try {
    await files.installPlugin();
    const installed = readdirSync(bin).find((name) => name.includes('-node-')) ?? '';
    assert.match(installed, /-libc$/);
    assertPluginRuns(host);
    const { ino } = statSync(join(bin, installed));
    rmSync(join(bin, 'weave-c'), { recursive: true });
    await files.installPlugin();
    assert.equal(statSync(join(bin, installed)).ino, ino);
    assertPluginRuns(host);
    // The uninstaller opens the plugin by a path that does not exist on the host.
    copyFileSync(join(bin, 'weave-net'), `${plugin}.copy`);
    const env = { CNI_COMMAND: 'VERSION' };
    await new HostCommandRunner(proc).runFile(`${plugin}.copy`, { env });
    // Give the host an unusable libc, which stands for an old one. The plugin must not load it.
    const libc = /\/\S+\/libc\.so\.6/.exec(runSync(['ldd', process.execPath]))?.[0] ?? '';
    for (const path of [dirname(libc), 'etc']) mkdirSync(join(host, path), { recursive: true });
    copyFileSync(join(dirname(libc), 'libdl.so.2'), join(host, libc));
    copyFileSync('/etc/ld.so.cache', join(host, 'etc/ld.so.cache'));
    assertPluginRuns(host);
    await files.writeConflist();
    rmSync(join(bin, installed));
    assert.deepEqual(await files.damagedFiles(), [installed]);
    await files.remove();
    assert.deepEqual(readdirSync(bin), []);
  } finally {
    runSync(['umount', join(host, 'proc')]);
  }
});

test('on Alpine-like hosts, the CNI plugin with bundled glibc is installed in a non-default directory', async (t) => {
  if (!requireRoot(t) || !requireTool(t, 'chroot')) return;
  const { files, bin, plugin, proc } = fakeHost(t, 'proc/1/root/usr/libexec/cni');
  copyFileSync(WEAVE_NET, plugin);
  const host = join(proc, '1/root');
  for (const path of ['proc', 'opt/cni/bin']) mkdirSync(join(host, path), { recursive: true });
  const mounted = join(proc, '../opt/cni/bin');
  mkdirSync(dirname(mounted), { recursive: true });
  symlinkSync(join(host, 'opt/cni/bin'), mounted);
  runSync(['mount', '-t', 'proc', 'proc', join(host, 'proc')]);
  try {
    await files.installPlugin();
    assertPluginRuns(host, '/usr/libexec/cni/weave-net');
    await files.remove();
    assert.deepEqual([readdirSync(bin), readdirSync(mounted)], [[], []]);
  } finally {
    runSync(['umount', join(host, 'proc')]);
  }
});

test('the CNI configuration uses a specification version that old reference plugins support', async (t) => {
  const { files, conflist } = fakeHost(t);
  await files.writeConflist();
  // The CNI versions supported by release 0.9.1 of the reference plugins.
  const known = ['0.1.0', '0.2.0', '0.3.0', '0.3.1', '0.4.0'];
  const { cniVersion, plugins } = JSON.parse(readFileSync(conflist, 'utf8'));
  assert.ok(known.includes(cniVersion));
  assert.equal(plugins[0].type, 'weave-net');
  assert.equal(plugins[0].hairpinMode, false);
  assert.equal(plugins[1].type, 'portmap');
});

test('node setup reports a leftover CNI configuration from another network if it takes precedence', async (t) => {
  const { files, conflist } = fakeHost(t);
  await files.writeConflist();
  assert.equal(await files.precedenceProblem(), null);
  writeFileSync(join(conflist, '../10-flannel.conflist'), '{"plugins":[{"type":"flannel"}]}');
  assert.match(
    describe(await files.precedenceProblem()),
    /uses 10-flannel\.conflist.*remove that file/,
  );
});

test('when Weave Net is a secondary network, the CNI plugin is installed only if Multus is present', async (t) => {
  const { files, bin, conflist, run } = fakeHost(t);
  const folder = dirname(conflist);
  mkdirSync(folder, { recursive: true });
  files.assertNotPrimaryNetwork();
  assert.equal(await files.installForMultus(), null);
  assert.ok(!existsSync(bin));
  const multus = join(folder, '00-multus.conf');
  writeFileSync(`${multus}.cilium_bak`, JSON.stringify({ type: 'multus-shim' }));
  assert.match(describe(await files.installForMultus()), /cni\.exclusive=false/);
  writeFileSync(multus, JSON.stringify({ type: 'multus-shim' }));
  assert.equal(await files.installForMultus(), null);
  assert.deepEqual(readdirSync(folder).length, 2);
  assert.ok(existsSync(join(bin, 'weave-net')) && !existsSync(join(bin, 'portmap')));
  assert.ok(existsSync(join(run, 'configured')), 'the plugin knows that the node is set up');
  await files.writeConflist();
  assert.throws(() => files.assertNotPrimaryNetwork(), /is already this cluster's primary network/);
});

test('the router detects when other software deletes its CNI files after node setup', async (t) => {
  const { files, conflist, bin, run } = fakeHost(t);
  assert.deepEqual(await files.damagedFiles(), []);
  await files.installPlugin();
  await files.writeConflist();
  assert.deepEqual(await files.damagedFiles(), []);
  // Clearing /run removes nothing that pods need.
  rmSync(run, { recursive: true });
  assert.deepEqual(await files.damagedFiles(), []);
  // Dangling symlinks count as missing.
  for (const name of readdirSync(bin)) {
    if (name.startsWith('weave-plugin-')) rmSync(join(bin, name));
  }
  rmSync(conflist);
  assert.deepEqual(await files.damagedFiles(), ['weave-net', 'weave-ipam', '10-weave.conflist']);
  assert.match(describe(await files.precedenceProblem()), /10-weave\.conflist was deleted/);
  // If another network is configured, the administrator may have deleted the Weave Net
  // configuration on purpose.
  writeFileSync(join(conflist, '../20-other.conflist'), '{"plugins":[{"type":"bridge"}]}');
  assert.deepEqual(await files.damagedFiles(), ['weave-net', 'weave-ipam']);
  await files.remove();
  assert.deepEqual(await files.damagedFiles(), [], 'removed on purpose');
  assert.equal(await files.precedenceProblem(), null);
});

test('a plugin file that is emptied, overwritten or not executable is noticed and restored', async (t) => {
  const { files, bin, plugin } = fakeHost(t);
  mkdirSync(join(plugin, '../reference'));
  writeFileSync(join(plugin, '../reference/portmap'), 'first');
  await files.installPlugin();
  await files.writeConflist();
  for (const path of [join(bin, 'weave-net'), join(bin, 'portmap')]) {
    for (const damage of [
      () => writeFileSync(path, ''),
      () => writeFileSync(path, 'garbage'),
      () => chmodSync(path, 0o644),
    ]) {
      damage();
      assert.notDeepEqual(await files.damagedFiles(), []);
      await files.restoreFiles();
      assert.deepEqual([readFileSync(path, 'utf8'), statSync(path).mode & 0o777], ['first', 0o755]);
      assert.deepEqual(await files.damagedFiles(), []);
    }
  }
});

test('a router that starts replaces an emptied copy of Node', async (t) => {
  const { files, bin, plugin } = fakeHost(t);
  const copy = join(bin, `weave-plugin-node-${process.versions.node}`);
  writeFileSync(plugin, '#!/usr/bin/env node\n');
  mkdirSync(bin, { recursive: true });
  writeFileSync(copy, '', { mode: 0o755 });
  await files.installPlugin();
  assert.equal(statSync(copy).size, statSync(process.execPath).size);
});

test('after a reboot, the node awaits setup unless pods are still attached', async (t) => {
  if (!requireNetns(t)) return;
  const { files, run } = fakeHost(t);
  const netns = addNetns(t, 'h');
  const isAwaitingSetup = (): boolean => withNetns(netns.path, () => files.isAwaitingSetup());
  await files.writeConflist();
  assert.equal(isAwaitingSetup(), false);
  rmSync(run, { recursive: true });
  assert.equal(isAwaitingSetup(), true);
  netns.ip('link', 'add', 'vethwepl1', 'type', 'veth', 'peer', 'name', 'eth0');
  assert.equal(isAwaitingSetup(), false);
});

test('node setup updates an outdated CNI configuration, but keeps and checks an edited one', async (t) => {
  const { files, conflist } = fakeHost(t);
  assert.equal(await files.writeConflist(), true);
  assert.equal(await files.writeConflist(), false);
  const outdated = buildConflist({ hairpin: true });
  writeFileSync(conflist, outdated);
  assert.equal(await files.writeConflist(), true);
  assert.equal(readFileSync(conflist, 'utf8'), buildConflist({ hairpin: false }));
  assert.equal(await files.conflistProblems(), null);
  const edited = outdated.replace('"snat": true', '"snat": false');
  writeFileSync(conflist, edited);
  assert.equal(await files.writeConflist(), false);
  assert.equal(readFileSync(conflist, 'utf8'), edited);
  assert.match(
    describe(await files.conflistProblems()),
    /HAIRPIN_MODE=false is ignored.*delete it/,
  );
});

test('all state except the lock file is deleted when a node moves to another cluster', async (t) => {
  const { files, bin } = fakeHost(t);
  const state = join(bin, '../../../state');
  writeFileSync(join(state, 'weave-netcluster.json'), '');
  for (const name of ['lock', 'ipam.json', 'state.json', '-netdata.db']) {
    writeFileSync(join(state, `weave-net${name}`), '');
  }
  writeFileSync(join(state, 'others'), '');
  const deleted: (string | null)[] = [];
  const watcher = watch(state, (_, name) => deleted.push(name));
  t.after(() => watcher.close());
  await files.deleteState();
  assert.deepEqual(readdirSync(state).sort(), ['others', 'weave-netlock']);
  // cluster.json must be deleted last, so that an interrupted cleanup is detected at the next
  // start.
  await waitFor('the events', 10_000, () => deleted.length >= 4);
  assert.equal(deleted.at(-1), 'weave-netcluster.json');
});

test('a Weave Net 2 database is reported as awaiting import until a v3 state file exists', async (t) => {
  const { files, bin } = fakeHost(t);
  const state = join(bin, '../../../state');
  assert.equal(files.storedStateVersion(), null);
  writeFileSync(join(state, 'weave-net-netdata.db'), '');
  assert.equal(files.storedStateVersion(), 2);
  writeFileSync(join(state, 'weave-netstate.json'), '');
  assert.equal(files.storedStateVersion(), 3);
});

test("uninstalling fails on every attempt until the pods' rules have been removed", async (t) => {
  const { files, bin, conflist, run, proc } = fakeHost(t);
  await files.installPlugin();
  await files.writeConflist();
  // Weave Net 2 leaves no marker in /run.
  rmSync(run, { recursive: true });
  const results = join(proc, '1/root/var/lib/cni/results');
  mkdirSync(results, { recursive: true });
  const config = readFileSync(conflist, 'base64');
  writeFileSync(
    join(results, 'pod'),
    JSON.stringify({ containerId: 'c1', ifName: 'eth0', config, result: {} }),
  );
  writeFileSync(join(results, 'truncated'), '');
  const runFile = t.mock.method(HostCommandRunner.prototype, 'runFile', async (): Promise<void> => {
    throw new Error('iptables is locked');
  });
  for (let attempt = 0; attempt < 2; attempt++) {
    await assert.rejects(files.remove(), /\(pod: iptables is locked\)/);
    assert.deepEqual([existsSync(conflist), existsSync(join(bin, 'weave-net'))], [false, true]);
  }
  runFile.mock.mockImplementation(async () => {});
  await files.remove();
  assert.deepEqual([readdirSync(results), readdirSync(bin)], [['truncated'], []]);
});
