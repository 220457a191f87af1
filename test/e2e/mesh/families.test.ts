/**
 * Tests IPv4-only, IPv6-only and dual-stack underlays.
 *
 *   w1 ── [h1 IPv4] ── [h3 both] ── [h2 IPv6] ── w2
 *
 * @tools socat
 */
import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { attachWorkloadPerHost, e2e, PASSWORD, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

e2e('two IPv6-only hosts connect and carry workload traffic', [], async (lab) => {
  const hosts = switchedHosts(lab, 2, { underlay: '6' }).hosts as [Host, Host];
  const [h1, h2] = hosts;
  await h1.startRouter({ password: PASSWORD });
  await h2.startRouter({ password: PASSWORD, peers: [h1.address] });
  await waitFullMesh(hosts);
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('reply', 5_000, () => w1.reaches(w2.address));
  const connections = await h2.weaveOk('status', 'connections');
  assert.match(connections, /^-> \[2001:db8:1::1\]:6783 +established/m);
  assert.match(await h1.weaveOk('status', 'connections'), /^<- \[2001:db8:1::2\]:\d+ +estab/m);
  assert.match(await h1.weaveOk('status', 'peers'), /-> \[2001:db8:1::1\]:6783 +/);
  assert.equal(await h2.weaveOk('status', 'targets'), '2001:db8:1::1\n');
});

e2e('IPv4-only and IPv6-only hosts communicate through a dual-stack relay', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 3, { underlay: ['4', '6', 'both'] });
  const [h1, h2, h3] = hosts as [Host, Host, Host];
  await h1.startRouter({ password: PASSWORD });
  await h2.startRouter({ password: PASSWORD });
  await h3.startRouter({ password: PASSWORD, peers: [h1.address, h2.address] });
  await waitFullMesh([h1, h3]);
  await waitFullMesh([h2, h3]);
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('a reply through the dual-stack host', 20_000, () => w1.reaches(w2.address));
  // A peer in an unreachable address family is not reported as a failed connection.
  for (const host of [h1, h2]) {
    assert.doesNotMatch(await host.weaveOk('status', 'connections'), /failed|retrying/);
  }
});

e2e(
  'an IPv4-only host behind a firewall discovers peers that are connected over IPv6',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 3, { underlay: ['4', 'both', 'both'] });
    const [h1, h2, h3] = hosts as [Host, Host, Host];
    // Block inbound connections, as a home router would.
    lab.nft(
      h1.netns,
      `table inet home {
      chain arrive {
        type filter hook input priority 0;
        tcp dport 6783 drop
      }
    }`,
    );
    // Hosts use the default route to choose which IPv4 address to advertise.
    for (const { netns } of [h2, h3]) lab.ip(netns, ['route add default dev eth0']);
    await h2.startRouter({ password: PASSWORD });
    await h3.startRouter({ password: PASSWORD, peers: [h2.address] });
    assert.match((await h3.waitEstablished(h2)).Address, /2001:db8/);
    await h1.startRouter({ password: PASSWORD, peers: h2.addresses.slice(1) });
    await h1.waitEstablished(h3);
  },
);

/** Ways to break IPv6, the preferred family, on the listening host. */
const FAILURES: Readonly<Record<string, string>> = {
  'no answer': 'tcp dport 6783 drop',
  'TCP passes, but no UDP': 'udp dport 6783 drop',
  'the connection is accepted, and then silent': 'tcp dport 6783 redirect to :7001',
  'another program answers': 'tcp dport 6783 redirect to :7002',
};

e2e(
  'a peer with both A and AAAA records is dialled over IPv6 first, then over IPv4',
  ['socat'],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2, { underlay: 'both' }).hosts as [Host, Host];
    const folder = `/etc/netns/${h2.netns}`;
    mkdirSync(folder, { recursive: true });
    writeFileSync(`${folder}/hosts`, h1.addresses.map((address) => `${address} first\n`).join(''));
    await h1.startRouter({ password: PASSWORD, args: ['--no-discovery'] });
    const options = { password: PASSWORD, peers: ['first'], args: ['--no-discovery'] };
    await h2.startRouter(options);
    assert.equal((await h2.waitEstablished(h1)).Address, `[${h1.address}]:6783`);
    const programs = { 7001: 'SYSTEM:sleep 600', 7002: 'SYSTEM:echo SSH-2.0-other' };
    for (const [port, what] of Object.entries(programs)) {
      lab.start(h1.netns, ['socat', `TCP6-LISTEN:${port},fork`, what], { label: `port ${port}` });
    }
    for (const [index, [failure, rule]] of Object.entries(FAILURES).entries()) {
      await h2.stopRouter();
      // Use fresh state, or the router would dial the address that last worked.
      const args = [...options.args, '--db-prefix', join(h2.folder, `${index}-`)];
      const type = rule.includes('redirect') ? 'nat' : 'filter';
      lab.nft(
        h1.netns,
        `table ip6 way; delete table ip6 way
      table ip6 way { chain arrive { type ${type} hook prerouting priority -100; ${rule}; }; }`,
      );
      await h2.startRouter({ ...options, args });
      const { Address } = await h2.waitEstablished(h1, 30_000);
      // The UDP path is selected independently, so the TCP address changes only if TCP is broken.
      if (rule.startsWith('tcp')) assert.equal(Address, `${h1.addresses[1]}:6783`, failure);
    }
  },
);
