/**
 * Tests end-to-end encryption of relayed frames in a mixed mesh. When two v3 peers that know each
 * other's keys lose their direct connection, a legacy peer relays their frames but cannot read
 * them.
 *
 *   w1 ── [h1] ── [h2: legacy, tcpdump] ── [h3] ── w3
 *
 * @tools ethtool iptables tcpdump
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, startMesh } from '../support/e2e.ts';
import { type Host, ownRouter } from '../support/lab/host.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import { countMarkers, PINGS, TRUSTED, waitTrace } from '../support/relay-capture.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const MTU = 1376;
const STREAM_BYTES = 8 * 1024 ** 2;

e2e(
  'a legacy peer relays end-to-end encrypted frames of every size without seeing the plaintext',
  ['iptables', 'tcpdump'],
  async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    const kinds = [ownRouter, legacyRouter(binary), ownRouter];
    const hosts = switchedHosts(lab, 3, { kinds }).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    await startMesh(hosts, { password: PASSWORD, args: TRUSTED });
    const [w1, w3] = [h1, h3].map((host, i) =>
      Workload.plug(host, `w${2 * i + 1}`, `10.40.0.${2 * i + 1}/16`, MTU),
    ) as [Workload, Workload];
    await waitFor('answer', 20_000, () => w1.reaches(w3.address));
    h1.block(h3);
    h3.block(h1);
    await waitTrace([h1, h3], 'relayed by host2, encrypted end to end to host3');
    await waitFor('answer through the middle', 60_000, () => w1.reaches(w3.address));
    assert.equal(await countMarkers(h2, w1, w3), 0, SAFETY_VIOLATION);
    for (const payloadBytes of [0, MTU - 28, 4_000]) {
      const df = payloadBytes <= MTU;
      const { received, output } = await w1.ping(w3.address, { payloadBytes, df });
      assert.equal(received, 3, output);
    }
    const receiving = w3.agentResult<{ sha256: string }>(60_000, 'receive', '5001');
    const sending = w1.agentResult<{ sha256: string }>(
      ...([60_000, 'send', w3.address, '5001', `${STREAM_BYTES}`] as const),
    );
    assert.equal((await receiving).sha256, (await sending).sha256);
  },
);

e2e(
  'frames relayed to or from a Weave Net 2 peer are not encrypted end to end',
  ['iptables', 'tcpdump'],
  async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    const kinds = [ownRouter, ownRouter, legacyRouter(binary)];
    const [h1, h2, h3] = switchedHosts(lab, 3, { kinds }).hosts as [Host, Host, Host];
    h1.block(h3);
    h3.block(h1);
    await h2.startRouter({ password: PASSWORD, args: TRUSTED });
    for (const host of [h1, h3]) {
      await host.startRouter({ password: PASSWORD, args: TRUSTED, peers: [h2.address] });
      await host.waitEstablished(h2);
    }
    const [w1, w3] = [h1, h3].map((host, i) =>
      Workload.plug(host, `w${2 * i + 1}`, `10.40.0.${2 * i + 1}/16`, MTU),
    ) as [Workload, Workload];
    await waitFor('answer through the middle', 60_000, () => w1.reaches(w3.address));
    assert.ok((await countMarkers(h2, w1, w3)) > 2 * PINGS);
  },
);
