/**
 * Tests topology gossip between two v3 peers that know each other's keys and are connected only
 * through a legacy peer. After one of them restarts, its new topology entry must supersede the old
 * entry that the legacy peer keeps gossiping.
 *
 *   [h1] ── [h2: legacy] ── [h3]
 *
 * @tools ethtool iptables
 */
import { e2e, PASSWORD, startMesh } from '../support/e2e.ts';
import { type Host, ownRouter } from '../support/lab/host.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';

e2e(
  "a restarted peer's new topology entry propagates through a legacy peer",
  ['iptables'],
  async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    const kinds = [ownRouter, legacyRouter(binary), ownRouter];
    const [h1, h2, h3] = switchedHosts(lab, 3, { kinds }).hosts as [Host, Host, Host];
    await startMesh([h1, h2, h3], { password: PASSWORD });
    h1.block(h3);
    h3.block(h1);
    await h3.stopRouter();
    await h3.startRouter({ password: PASSWORD, peers: [h2.address] });
    await h3.waitEstablished(h2);
    const entryAt = async (host: Host): Promise<unknown> => {
      const { Router } = await host.report();
      const entry = Router.Peers?.find(({ NickName }) => NickName === 'host3');
      return { uid: entry?.UID, version: entry?.Version };
    };
    await waitFor('the present entry', 60_000, async () => {
      const [here, there] = await Promise.all([entryAt(h1), entryAt(h3)]);
      return JSON.stringify(here) === JSON.stringify(there);
    });
  },
);
