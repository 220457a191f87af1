/**
 * Tests a legacy peer among v3 peers that prefer IPv6. The Weave Net 2 data path supports only
 * IPv4. Requires the Weave Net 2 `weaver` binary; see original.test.ts.
 *
 *   w1 ── [h1 v3] ══ IPv6 ══ [h2 v3] ── w2
 *             └───── IPv4 ──── [h3 legacy] ── w3        all hosts are dual-stack
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { e2e, PASSWORD, waitFullMesh } from '../support/e2e.ts';
import { type Host, ownRouter } from '../support/lab/host.ts';
import type { Lab } from '../support/lab/lab.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const kinds = [ownRouter, ownRouter, legacyRouter(binary)];
const SETTLE_MS = 30_000;
const ANY_IPV6 = /2001:db8/;

function interop(name: string, body: (lab: Lab, hosts: [Host, Host, Host]) => Promise<void>): void {
  e2e(name, ['ethtool', 'iptables'], async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    await body(lab, switchedHosts(lab, 3, { kinds, underlay: 'both' }).hosts as [Host, Host, Host]);
  });
}

const ipv4Of = ({ addresses }: Host): string => addresses[1] ?? '';
const logOf = (host: Host): string => readFileSync(host.router?.logPath ?? '', 'utf8');

async function addressOf(host: Host, other: Host): Promise<string> {
  return (await host.waitEstablished(other)).Address;
}

interop(
  'a legacy peer never dials IPv6 addresses in a mesh with IPv6 links',
  async (_lab, hosts) => {
    const [h1, h2, h3] = hosts;
    await h1.startRouter({ password: PASSWORD });
    await h2.startRouter({ password: PASSWORD, peers: [h1.address] });
    await h1.waitEstablished(h2);
    await h3.startRouter({ password: PASSWORD, peers: [ipv4Of(h1)] });
    await waitFullMesh(hosts);
    assert.match(await addressOf(h1, h2), ANY_IPV6);
    assert.doesNotMatch(await addressOf(h2, h3), ANY_IPV6);
    const workloads = hosts.map((host, i) =>
      Workload.plug(host, `w${i}`, `10.40.0.${i + 1}/16`, 1376),
    );
    for (const from of workloads) {
      for (const to of workloads) {
        if (from !== to) await waitFor('answer', SETTLE_MS, () => from.reaches(to.address));
      }
    }
    // The legacy peer dials every address that it learns, so its log shows whether it was sent an
    // IPv6 address.
    const attempts = logOf(h3).match(/attempting connection/g)?.length ?? 0;
    assert.ok(attempts > 0, logOf(h3));
    assert.doesNotMatch(logOf(h3), ANY_IPV6);
  },
);

interop('a legacy peer with a dual-stack hostname is dialled over IPv4', async (_lab, hosts) => {
  const [h1, , h3] = hosts;
  const folder = `/etc/netns/${h1.netns}`;
  mkdirSync(folder, { recursive: true });
  writeFileSync(`${folder}/hosts`, h3.addresses.map((address) => `${address} old\n`).join(''));
  await h3.startRouter({ password: PASSWORD });
  await h1.startRouter({ password: PASSWORD, peers: ['old'] });
  assert.equal(await addressOf(h1, h3), `${ipv4Of(h3)}:6783`);
  assert.match(logOf(h1), /code=legacy-over-ipv6/);
  await h3.stopRouter('SIGKILL');
  await h3.startRouter({ password: PASSWORD });
  await h1.waitEstablished(h3);
  assert.equal(logOf(h1).match(/code=legacy-over-ipv6/g)?.length, 1, 'not tried again');
});

interop(
  'a legacy peer that connects over IPv6 is refused with an explanation',
  async (_lab, hosts) => {
    const [h1, , h3] = hosts;
    await h1.startRouter({ password: PASSWORD });
    await h3.startRouter({ password: PASSWORD, peers: [`[${h1.address}]`] });
    await waitFor('refusal', SETTLE_MS, async () =>
      /Weave Net 2, which requires an IPv4 underlay/.test(
        await h1.weaveOk('status', 'connections'),
      ),
    );
  },
);
