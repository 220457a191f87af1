/**
 * Two hosts of ours know each other's keys, and only an original is left between them. One starts again,
 * and overtakes the entry of its last run, which the original repeats.
 *
 *   [h1] ── [h2: original] ── [h3]
 *
 * @tools ethtool iptables
 */
import { e2e, PASSWORD, startMesh } from '../support/e2e.js';
import { type Host, ownRouter } from '../support/lab/host.js';
import { REAL_ROUTER_VARIABLE, realRouter } from '../support/lab/real-router.js';
import { switchedHosts } from '../support/lab/topologies.js';
import { waitFor } from '../support/wait.js';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';

e2e('news of a host behind an original arrive after its restart', ['iptables'], async (lab, t) => {
  if (binary === '') {
    t.skip(`needs ${REAL_ROUTER_VARIABLE}, the path of the original's weaver`);
    return;
  }
  const kinds = [ownRouter, realRouter(binary), ownRouter];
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
});
