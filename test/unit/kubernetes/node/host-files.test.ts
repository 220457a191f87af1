/** The plugin and its configuration on the host: what is written when, and what a boot changes. */
import assert from 'node:assert/strict';
import {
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
import { silentLogger } from '../../../../core/log.js';
import { HostFiles } from '../../../../kubernetes/node/host-files.js';
import { withNetns } from '../../../../sys/netns.js';
import { requireNetns, requireRoot, requireTool } from '../../../support/requirements.js';
import { runSync } from '../../../support/shell.js';
import { waitFor } from '../../../support/wait.js';
import { addNetns } from '../../sys/netns-lab.js';

interface FakeHost {
  readonly files: HostFiles;
  readonly bin: string;
  readonly conflist: string;
  readonly run: string;
  readonly plugin: string;
  /** Where the processes of the host are mounted. */
  readonly proc: string;
}

/** @param plugins where its runtime looks for them. */
function fakeHost(t: TestContext, plugins = 'opt/cni/bin'): FakeHost {
  const root = mkdtempSync(join(tmpdir(), 'host-'));
  t.after(() => rmSync(root, { recursive: true }));
  const [plugin, run] = [join(root, 'plugin'), join(root, 'run')];
  mkdirSync(join(root, 'state'));
  writeFileSync(plugin, 'first');
  const dbPrefix = join(root, 'state/weave-net');
  const runtime = { plugins: join(root, plugins), configurations: join(root, 'etc/cni/net.d') };
  return {
    files: new HostFiles({
      hostRoot: root,
      runtime,
      pluginPath: plugin,
      dbPrefix,
      runFolder: run,
      hairpin: false,
      log: silentLogger,
    }),
    bin: runtime.plugins,
    conflist: join(runtime.configurations, '10-weave.conflist'),
    run,
    plugin,
    proc: join(root, 'proc'),
  };
}

test('the plugin is one file, written only when it has changed', async (t) => {
  const { files, bin, plugin } = fakeHost(t);
  mkdirSync(bin, { recursive: true });
  // As an earlier version left them.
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

test('plugins that the host lacks come with ours, and go with it', async (t) => {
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

test('a plugin that does not run on the host is not installed', async (t) => {
  const { files, bin, plugin, proc } = fakeHost(t);
  // The host of this test has not a single file, so not the interpreter of the plugin either.
  if (!requireTool(t, 'chroot')) return;
  mkdirSync(join(proc, '1/root/bin'), { recursive: true });
  mkdirSync(join(proc, '1/root/proc'));
  const installed = await files.installPlugin().then(
    () => '',
    (error: Error) => error.message,
  );
  assert.match(
    installed,
    /^the CNI plugin does not run on this node, either with the host's libraries \(.+\)/,
  );
  assert.deepEqual(readdirSync(bin), []);
  assert.ok(existsSync(plugin));
});

test('a host without the GNU C library gets a plugin that brings it', async (t) => {
  if (!requireRoot(t) || !requireTool(t, 'chroot')) return;
  const { files, bin, plugin, proc } = fakeHost(t);
  // Any program that needs the library. The host has nothing but its /proc.
  copyFileSync('/bin/true', plugin);
  const host = join(proc, '1/root');
  mkdirSync(join(host, 'proc'), { recursive: true });
  mkdirSync(join(host, 'opt/cni/bin'), { recursive: true });
  mkdirSync(dirname(bin), { recursive: true });
  symlinkSync(join(host, 'opt/cni/bin'), bin);
  runSync(['mount', '-t', 'proc', 'proc', join(host, 'proc')]);
  try {
    await files.installPlugin();
    const installed = readlinkSync(join(bin, 'weave-net'));
    assert.match(installed, /-libc$/);
    runSync(['chroot', host, '/opt/cni/bin/weave-net']);
    const { ino } = statSync(join(bin, installed));
    rmSync(join(bin, 'weave-c'), { recursive: true });
    await files.installPlugin();
    assert.equal(statSync(join(bin, installed)).ino, ino);
    runSync(['chroot', host, '/opt/cni/bin/weave-net']);
    await files.remove();
    assert.deepEqual(readdirSync(bin), []);
  } finally {
    runSync(['umount', join(host, 'proc')]);
  }
});

test('so does one whose runtime looks for plugins elsewhere, such as Alpine', async (t) => {
  if (!requireRoot(t) || !requireTool(t, 'chroot')) return;
  const { files, bin, plugin, proc } = fakeHost(t, 'proc/1/root/usr/libexec/cni');
  copyFileSync('/bin/true', plugin);
  const host = join(proc, '1/root');
  for (const path of ['proc', 'opt/cni/bin']) mkdirSync(join(host, path), { recursive: true });
  const mounted = join(proc, '../opt/cni/bin');
  mkdirSync(dirname(mounted), { recursive: true });
  symlinkSync(join(host, 'opt/cni/bin'), mounted);
  runSync(['mount', '-t', 'proc', 'proc', join(host, 'proc')]);
  try {
    await files.installPlugin();
    runSync(['chroot', host, '/usr/libexec/cni/weave-net']);
    await files.remove();
    assert.deepEqual([readdirSync(bin), readdirSync(mounted)], [[], []]);
  } finally {
    runSync(['umount', join(host, 'proc')]);
  }
});

test('plugins of others that a host has had for years take the configuration', async (t) => {
  const { files, conflist } = fakeHost(t);
  await files.writeConflist();
  // What version 0.9.1 of the reference plugins prints for VERSION.
  const known = ['0.1.0', '0.2.0', '0.3.0', '0.3.1', '0.4.0'];
  const { cniVersion, plugins } = JSON.parse(readFileSync(conflist, 'utf8'));
  assert.ok(known.includes(cniVersion));
  assert.equal(plugins[0].type, 'weave-net');
  assert.equal(plugins[0].hairpinMode, false);
  assert.equal(plugins[1].type, 'portmap');
});

test('a configuration that another network left behind is named', async (t) => {
  const { files, conflist } = fakeHost(t);
  await files.writeConflist();
  assert.equal(await files.overruled(), null);
  writeFileSync(join(conflist, '../10-flannel.conflist'), '{"plugins":[{"type":"flannel"}]}');
  assert.match((await files.overruled()) ?? '', /uses 10-flannel\.conflist.*remove that file/);
});

test('beside another network only Multus needs a file of ours', async (t) => {
  const { files, bin, conflist } = fakeHost(t);
  const folder = dirname(conflist);
  mkdirSync(folder, { recursive: true });
  files.expectOtherNetwork();
  assert.equal(await files.installForMultus(), null);
  assert.ok(!existsSync(bin));
  const multus = join(folder, '00-multus.conf');
  writeFileSync(`${multus}.cilium_bak`, JSON.stringify({ type: 'multus-shim' }));
  assert.match((await files.installForMultus()) ?? '', /cni\.exclusive=false/);
  writeFileSync(multus, JSON.stringify({ type: 'multus-shim' }));
  assert.equal(await files.installForMultus(), null);
  assert.deepEqual(readdirSync(folder).length, 2);
  assert.ok(existsSync(join(bin, 'weave-net')) && !existsSync(join(bin, 'portmap')));
  await files.writeConflist();
  assert.throws(() => files.expectOtherNetwork(), /is already this cluster's primary network/);
});

test('files that other software deletes are missed from the set-up of the node on', async (t) => {
  const { files, conflist, bin, run } = fakeHost(t);
  assert.deepEqual(await files.missing(), []);
  await files.installPlugin();
  await files.writeConflist();
  assert.deepEqual(await files.missing(), []);
  // What cleans /run deletes nothing that pods need.
  rmSync(run, { recursive: true });
  assert.deepEqual(await files.missing(), []);
  // The links alone lead nowhere.
  for (const name of readdirSync(bin)) {
    if (name.startsWith('weave-plugin-')) rmSync(join(bin, name));
  }
  rmSync(conflist);
  assert.deepEqual(await files.missing(), ['weave-net', 'weave-ipam', '10-weave.conflist']);
  assert.match((await files.overruled()) ?? '', /10-weave\.conflist was deleted/);
  // Somebody who brings another network may have deleted ours on purpose.
  writeFileSync(join(conflist, '../20-other.conflist'), '{"plugins":[{"type":"bridge"}]}');
  assert.deepEqual(await files.missing(), ['weave-net', 'weave-ipam']);
  await files.remove();
  assert.deepEqual(await files.missing(), [], 'removed on purpose');
  assert.equal(await files.overruled(), null);
});

test('after a boot the configuration does not count until the node is set up', async (t) => {
  const { files, conflist, run } = fakeHost(t);
  assert.equal(await files.suspendConflist(), false, 'there is none yet');
  assert.equal(await files.writeConflist(), true);
  writeFileSync(conflist, 'edited');
  await files.noteListed({ peer: '7a:00:00:00:00:01', record: 'uid-1', cluster: null });
  assert.equal(await files.suspendConflist(), false, 'the container has only been restarted');
  rmSync(run, { recursive: true });
  assert.equal(await files.suspendConflist(), true);
  assert.equal(existsSync(conflist), false);
  // The container may end here and start again.
  assert.equal(await files.suspendConflist(), false);
  assert.equal(await files.writeConflist(), false);
  assert.equal(readFileSync(conflist, 'utf8'), 'edited');
  assert.deepEqual(readdirSync(join(conflist, '..')), ['10-weave.conflist']);
});

test('a host with interfaces of a router has not booted, whatever is missing', async (t) => {
  if (!requireNetns(t)) return;
  const { files, run } = fakeHost(t);
  await files.writeConflist();
  await files.noteListed({ peer: '7a:00:00:00:00:01', record: 'uid-1', cluster: null });
  rmSync(run, { recursive: true });
  const netns = addNetns(t, 'h');
  netns.ip('link', 'add', 'vethwepl1', 'type', 'veth', 'peer', 'name', 'eth0');
  const asked: Promise<boolean>[] = [];
  withNetns(netns.path, () => {
    asked.push(files.suspendConflist());
  });
  assert.deepEqual(await Promise.all(asked), [false]);
  assert.equal(await files.suspendConflist(), true);
});

test('after a boot the configuration stays where another network would take its place', async (t) => {
  const { files, conflist, run } = fakeHost(t);
  await files.writeConflist();
  await files.noteListed({ peer: '7a:00:00:00:00:01', record: 'uid-1', cluster: null });
  const podman = join(conflist, '../87-podman-bridge.conflist');
  writeFileSync(podman, '{"plugins":[{"type":"bridge"}]}');
  rmSync(run, { recursive: true });
  assert.equal(await files.suspendConflist(), false);
  assert.ok(existsSync(conflist));
  rmSync(podman);
  assert.equal(await files.suspendConflist(), true);
});

test('the configuration of another version counts until this one has set the node up', async (t) => {
  const { files, conflist } = fakeHost(t);
  mkdirSync(join(conflist, '..'), { recursive: true });
  writeFileSync(conflist, 'of Weave Net 2');
  assert.equal(await files.suspendConflist(), false);
  assert.equal(await files.writeConflist(), false);
  assert.equal(readFileSync(conflist, 'utf8'), 'of Weave Net 2');
});

test('a node that moves to another cluster keeps only the lock', async (t) => {
  const { files, bin } = fakeHost(t);
  const state = join(bin, '../../../state');
  await files.noteListed({ peer: '7a:00:00:00:00:01', record: 'uid-1', cluster: 'uid-0' });
  for (const name of ['lock', 'ipam.json', 'state.json', '-netdata.db']) {
    writeFileSync(join(state, `weave-net${name}`), '');
  }
  writeFileSync(join(state, 'others'), '');
  const deleted: (string | null)[] = [];
  const watcher = watch(state, (_, name) => deleted.push(name));
  t.after(() => watcher.close());
  await files.forgetState();
  assert.deepEqual(readdirSync(state).sort(), ['others', 'weave-netlock']);
  // Whoever is interrupted has to see at the next start that the rest is invalid.
  await waitFor('the events', 10_000, () => deleted.length >= 4);
  assert.equal(deleted.at(-1), 'weave-netcluster.json');
});

test('a database of Weave Net 2 counts until there is state of this version', async (t) => {
  const { files, bin } = fakeHost(t);
  const state = join(bin, '../../../state');
  assert.equal(files.hasUnusedOriginal(), false);
  writeFileSync(join(state, 'weave-net-netdata.db'), '');
  assert.equal(files.hasUnusedOriginal(), true);
  writeFileSync(join(state, 'weave-netstate.json'), '');
  assert.equal(files.hasUnusedOriginal(), false);
});
