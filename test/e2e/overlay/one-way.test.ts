/**
 * Tests a firewall that allows outbound but not inbound UDP. Both peers must stop using UDP, and
 * report the reason.
 *
 *   [h1] ── switch ── [h2]        h2 drops inbound UDP, either from the start or later
 */
import assert from 'node:assert/strict';
import {
  attachWorkloadPerHost,
  e2e,
  PASSWORD,
  startMesh,
  waitFullMesh,
} from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { nftMatch } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const HOOK = 'type filter hook input priority 0; policy accept;';
/** A peer that receives nothing requests heartbeats after 12 s, and times out after 20 s. */
const NOTICE_DEADLINE_MS = 30_000;

/** Drops inbound mesh UDP on the host, either from one peer or from all. */
function denyUdp(host: Host, from?: Host): void {
  const source = from === undefined ? '' : `${nftMatch('saddr', from.address)} `;
  host.lab.nft(
    host.netns,
    `table inet deny {
      chain input {
        ${HOOK}
        ${source}udp dport 6783 drop
      }
    }`,
  );
}
const allowUdp = (host: Host): void => host.lab.nft(host.netns, 'delete table inet deny');

async function waitOverTcp(host: Host, reason: RegExp): Promise<void> {
  const line = new RegExp(` established .*over TCP: ${reason.source}`);
  await waitFor(`${host.label} to report "${reason.source}"`, NOTICE_DEADLINE_MS, async () =>
    line.test(await host.weaveOk('status', 'connections')),
  );
}

/** Waits until both hosts report the cause, regardless of which one dialled. */
async function waitBothOverTcp(h1: Host, h2: Host): Promise<void> {
  await waitOverTcp(
    h2,
    new RegExp(`no UDP datagrams received from ${h1.address}; .* on this host`),
  );
  await waitOverTcp(
    h1,
    new RegExp(
      `(UDP datagrams from this host are not reaching|no UDP datagrams received from) ${h2.address}`,
    ),
  );
}

e2e(
  'weave status shows a connection as over TCP, with the reason, if UDP works in only one direction',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    denyUdp(h2);
    await h1.startRouter({ password: PASSWORD });
    await h2.startRouter({ password: PASSWORD, peers: [h1.address] });
    await waitBothOverTcp(h1, h2);
    allowUdp(h2);
    await waitFullMesh(hosts);
    assert.doesNotMatch(await h2.weaveOk('status', 'connections'), /UDP datagram/);

    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('reply', 5_000, () => w1.reaches(w2.address));
    denyUdp(h2);
    await waitFor('reply over TCP', 5_000, () => w1.reaches(w2.address));
    await waitBothOverTcp(h1, h2);
    allowUdp(h2);
    await waitFullMesh(hosts, 5_000);
    await waitFor('reply after the interruption', 5_000, () => w1.reaches(w2.address));
  },
);

e2e(
  'traffic is relayed through a third host when UDP works in only one direction',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload, Workload];
    await waitFor('reply', 5_000, () => w1.reaches(w2.address));
    denyUdp(h2, h1);
    assert.equal(await w1.reaches(w2.address), false);
    await waitFor('a reply via h3', NOTICE_DEADLINE_MS, () => w1.reaches(w2.address));
  },
);
