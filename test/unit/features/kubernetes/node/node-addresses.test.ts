/** Tests the hosts file through which the API server finds the kubelets, and address conflicts. */
import assert from 'node:assert/strict';
import { existsSync, linkSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import {
  findAmbiguousAddresses,
  updateHostsFile,
} from '../../../../../features/kubernetes/node/node-addresses.ts';
import { parseCidr, parseIp } from '../../../../../lib/core/ip.ts';

const node = (internalIp: string, bridgeAddress: string | null) => ({
  internalIps: [parseIp(internalIp)],
  announcedIps: [],
  bridgeAddress,
  isReady: true,
});

test('an existing hosts file follows the bridge addresses of the nodes, and keeps its inode', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'hosts-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const [path, mounted] = [join(folder, 'hosts'), join(folder, 'mounted')];
  const nodes = new Map([
    ['cloud', node('10.0.0.4', '10.32.0.1')],
    ['home', node('192.168.1.2', '10.40.0.1')],
    ['new', node('192.168.1.2', null)],
    ['hostile', node('192.168.1.3', '10.44.0.1 cloud\n10.44.0.1')],
  ]);
  await updateHostsFile(path, 'cloud', nodes);
  assert.ok(!existsSync(path));
  writeFileSync(path, '');
  linkSync(path, mounted);
  const withoutHome = '127.0.0.1 localhost\n::1 localhost\n10.0.0.4 cloud\n';
  await updateHostsFile(path, 'cloud', nodes);
  // The file must stay as it is while the API server is starting after a reboot.
  await updateHostsFile(path, 'cloud', null);
  assert.equal(readFileSync(mounted, 'utf8'), `${withoutHome}10.40.0.1 home\n`);
  nodes.delete('home');
  await updateHostsFile(path, 'cloud', nodes);
  assert.equal(readFileSync(mounted, 'utf8'), withoutHome);
});

test("a node's address is reported if it is shared, or where it may hide a local machine", () => {
  const nodes = new Map([
    ['cloud', node('10.0.0.4', null)],
    ['terminated', { ...node('10.0.0.4', null), isReady: false }],
    ['server', node('198.51.100.7', null)],
    ['a', node('192.168.1.2', null)],
    ['b', node('192.168.1.2', null)],
    ['c', node('192.168.2.3', null)],
  ]);
  const seenFrom = (subnet: string, ...remote: string[]) =>
    findAmbiguousAddresses(nodes, remote, [parseCidr(subnet)])?.message.split(': ')[1];
  assert.equal(
    seenFrom('10.0.0.4/24'),
    '192.168.1.2 is shared by a, b, so pods on other nodes are refused',
  );
  nodes.delete('b');
  assert.equal(seenFrom('10.0.0.4/24', 'a', 'c'), undefined);
  assert.equal(seenFrom('198.51.100.8/24', 'server'), undefined);
  assert.equal(seenFrom('192.168.1.2/22', 'cloud'), undefined);
  assert.equal(
    seenFrom('192.168.2.9/24', 'c'),
    '192.168.2.3 is in a local subnet, but leads pods to c at another site',
  );
});
