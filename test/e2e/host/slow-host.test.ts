/**
 * Tests that a router with a slow `nft` or a slow disk answers only once its answer is true. On an
 * idle machine, the gap between the two is too short for other tests to see.
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { DhcpMessageType } from '../../../workloads/vms/dhcp-message.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { slowDisk } from '../../support/fakes/slow-disk.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { Workload } from '../../support/lab/workload.ts';

const ARGS = ['--ipalloc-range=10.36.0.0/24', '--no-expose=false'];

/** Returns the environment variables that delay each run of `nft`, and a way to start the delay. */
function slowNft(host: Host) {
  const folder = join(host.folder, 'bin');
  const script = `#!/bin/sh\ntest -e ${folder}/slow && sleep 1\nPATH=\${PATH#*:} exec nft "$@"\n`;
  mkdirSync(folder);
  writeFileSync(join(folder, 'nft'), script, { mode: 0o755 });
  const start = (): void => writeFileSync(join(folder, 'slow'), '');
  return { env: { PATH: `${folder}:${process.env['PATH']}` }, start };
}

e2e('a command returns only once the rules for its names are enforced', [], async (lab, t) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  const nft = slowNft(host);
  await host.startRouter({ args: ARGS, password: PASSWORD, env: nft.env });
  const client = await Workload.join(host, 'client');
  const [db, cache] = [await Workload.join(host, 'db'), await Workload.join(host, 'cache')];
  await host.weaveOk('allow', '--yes', 'admin', 'vault');
  nft.start();

  await t.test('weave dns-add protects a target', async () => {
    assert.equal(await client.reaches(db.address, 5), true);
    await host.weaveOk('dns-add', db.address, '-h', 'vault.weave.local');
    assert.equal(await client.reaches(db.address), false);
  });

  await t.test('weave dns-add admits a source, and weave dns-remove blocks it again', async () => {
    await host.weaveOk('dns-add', client.address, '-h', 'admin.weave.local');
    assert.equal(await client.reaches(db.address, 5), true);
    await host.weaveOk('dns-remove', client.address, '-h', 'admin.weave.local');
    assert.equal(await client.reaches(db.address), false);
  });

  await t.test('weave expose protects the host under its new name', async () => {
    const address = (await host.weaveOk('expose', '-h', 'vault.weave.local')).trim();
    assert.equal(await client.reaches(address), false);
  });

  await t.test('weave attach protects a workload under its new name', async () => {
    await host.weaveOk('attach', '--name=vault', cache.netns);
    assert.equal(await client.reaches(cache.address), false);
  });
});

e2e('a repeated DHCP request is not offered an unchecked address', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  await host.startRouter({ args: ARGS, password: PASSWORD, env: slowDisk(2000) });
  const first = await Workload.join(host, 'first');
  // Only the ARP probe can find this address, and it runs after the allocation has been saved.
  const taken = first.address.replace(/\d+$/, (last) => `${Number(last) + 1}`);
  lab.ip(first.netns, [`address add ${taken}/32 dev lo`, 'link set lo up']);
  const { given } = await new VirtualMachine(host, 'vm', 1).askDhcp({
    type: DhcpMessageType.discover,
  });
  assert.notEqual(given, taken);
});
