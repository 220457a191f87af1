/**
 * Simulates a power failure on seven hosts, one of which never returns. Its removal after ten
 * minutes is tested in test/sim/ipam/arrival.test.ts.
 *
 *   [h1] ──┐
 *    …     ├── switch
 *   [h7] ──┘   does not come back
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, startMesh, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { allocateMany, assertDistinct } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/24', '--ipalloc-init', 'consensus=7', '--no-dns'];
const OPTIONS = { password: PASSWORD, args: ARGS };

/** Simulates a power failure by removing everything except the state on disk. */
async function cutPower(host: Host): Promise<void> {
  await host.stopRouter('SIGKILL');
  for (const link of ['weave', 'vethwe-tap']) {
    await host.lab.exec(host.netns, ['ip', 'link', 'del', link]);
  }
  await host.lab.exec(host.netns, ['nft', 'flush', 'ruleset']);
}

const exposedOn = async (host: Host): Promise<string> => {
  const { stdout } = await host.lab.exec(host.netns, ['ip', '-o', '-4', 'addr', 'show', 'weave']);
  return /inet (\S+)/.exec(stdout)?.[1] ?? 'none';
};

e2e(
  'after a power cut, six of seven hosts restore their addresses and keep allocating',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 7);
    await startMesh(hosts, OPTIONS);
    const before: string[] = [];
    for (const host of hosts) before.push((await host.weaveOk('expose')).trim());
    await Promise.all(hosts.map(cutPower));

    const back = hosts.slice(0, 6);
    const [first] = back as [Host];
    const peers = hosts.map(({ address }) => address);
    await Promise.all(back.map((host) => host.startRouter({ ...OPTIONS, peers })));
    await waitFullMesh(back, 60_000);
    for (const [index, host] of back.entries()) {
      const address = await exposedOn(host);
      assert.ok(
        address.startsWith(`${before[index]}/`),
        `${host.label}: ${address}, had ${before[index]}`,
      );
    }
    const given = await Promise.all(
      back.map((host) => allocateMany(host, 5, 5, `new-${host.label}`)),
    );
    assertDistinct([...before, ...given.flat()]);

    // Doctor reports the missing host, but does not suggest rmpeer, because the host may just be
    // slow to boot.
    // Six routers that start together on a slow machine may briefly warn of round-trip times.
    const reports: string[] = [];
    await waitFor('a report about only the missing host', 60_000, async () => {
      const { stdout } = await first.weave('doctor');
      reports.push(stdout);
      return !/host[2-6]/.test(stdout);
    });
    for (const report of reports) {
      assert.match(report, /FAULT +to (host7|198\.51\.100\.7|2001:db8:1::7):/);
      assert.doesNotMatch(report, /rmpeer|FAULT.*host[2-6]/);
    }
  },
);
