/**
 * Tests node discovery through the API server. One of three nodes is deleted, another reclaims its
 * addresses, and it later rejoins as a new node.
 *
 *   API server, [h1 node-a] ──┐
 *               [h2 node-b] ──┼ switch
 *               [h3 node-c] ──┘
 */
import assert from 'node:assert/strict';
import { reportDuration } from '../../support/durations.ts';
import { e2e } from '../../support/e2e.ts';
import { KubernetesApi } from '../../support/fakes/kubernetes-api.ts';
import type { Host } from '../../support/lab/host.ts';
import { KubeNode, logOf } from '../../support/lab/kube-node.ts';
import type { BackgroundProcess } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 90_000;
const LEFT = 'reclaimed the addresses of a deleted node';

const nodeObject = (name: string, address: string) => ({
  metadata: { name },
  status: { addresses: [{ type: 'InternalIP', address }] },
});

/** Returns the peer names in the cluster's ConfigMap, keyed by node name. */
function recorded(api: KubernetesApi): ReadonlyMap<string, string> {
  const [map] = api.list('configmaps');
  const { annotations } = (map?.metadata ?? {}) as { annotations?: Record<string, string> };
  const text = annotations?.['kube-peers.weave.works/peers'] ?? '{"Peers":[]}';
  const { Peers } = JSON.parse(text) as { Peers: { PeerName: string; NodeName: string }[] };
  return new Map(Peers.map(({ PeerName, NodeName }) => [NodeName, PeerName]));
}

e2e(
  'a deleted Kubernetes node can rejoin the cluster after its addresses have been reclaimed',
  [],
  async (lab, t) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, , h3] = hosts;
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    // Access to namespaces is optional, because they are used only to identify the cluster.
    api.forbidden = 'namespaces';
    const url = api.url.replace('127.0.0.1', h1.address);
    const nodes = hosts.map((host, index) => new KubeNode(host, `node-${'abc'[index]}`, url));
    const [, , nodeC] = nodes as [KubeNode, KubeNode, KubeNode];
    const objects = nodes.map(({ name, host }) => nodeObject(name, host.address));
    for (const object of objects) api.put('nodes', object);
    const pods: BackgroundProcess[] = nodes.map((node) => node.start({}));
    const [podA, podB] = pods as [BackgroundProcess, BackgroundProcess];
    await waitFor('three nodes in the peer list', LIMIT_MS, () => recorded(api).size === 3);
    for (const { name, host } of nodes) assert.equal(recorded(api).get(name), host.name);
    for (const node of nodes) {
      await waitFor(`an address on ${node.name}`, LIMIT_MS, async () => {
        return (await node.bridgeAddress()) !== '';
      });
    }
    const ipam = async (host: Host): Promise<string> => await host.weaveOk('status', 'ipam');
    await waitFor('an IPAM range for node-c', LIMIT_MS, async () =>
      (await ipam(h1)).includes(h3.name),
    );

    // Expire the resource versions and end the watches, which forces the router to list the nodes
    // again.
    api.compact();
    api.endWatches();
    api.put('nodes', nodeObject('node-d', '198.51.100.77'));
    await waitFor('the new target', LIMIT_MS, async () =>
      (await h1.weaveOk('status', 'targets')).includes('198.51.100.77'),
    );
    api.remove('nodes', nodeObject('node-d', ''));
    await waitFor('the old targets', LIMIT_MS, async () => {
      return !(await h1.weaveOk('status', 'targets')).includes('198.51.100.77');
    });

    // A deleted node keeps its addresses while its router is still reachable.
    api.remove('nodes', objects[2] as (typeof objects)[0]);
    await waitFor('a refusal', LIMIT_MS, () =>
      [podA, podB].some((pod) =>
        new RegExp(
          /failed to reconcile the peer list in the /.source +
            /weave-net ConfigMap.*(reachable|alive|topology)/.source,
        ).test(logOf(pod)),
      ),
    );
    assert.ok((await ipam(h1)).includes(h3.name));
    const formerAddress = await nodeC.bridgeAddress();
    // Kill both the router and its container, as in a power failure.
    await h3.lab.exec(h3.netns, ['sh', '-c', `kill -9 $(ip netns pids ${h3.netns} | grep -v $$)`]);
    await waitFor(
      'removal of node-c from the peer list',
      2 * LIMIT_MS,
      () => !recorded(api).has('node-c'),
    );
    // Either node may have reclaimed the addresses, and the other one learns of it by gossip.
    await waitFor(
      'the range to be reclaimed',
      LIMIT_MS,
      async () => !(await ipam(h1)).includes(h3.name),
    );
    await waitFor('the log line', LIMIT_MS, () =>
      [podA, podB].some((pod) => logOf(pod).includes(LEFT)),
    );
    const notices = [podA, podB].map((pod) => logOf(pod).split(LEFT).length - 1);
    assert.equal(
      notices.reduce((sum, count) => sum + count),
      1,
      'exactly one node reclaimed the addresses',
    );

    // Assign the node's former address to another host.
    await h1.weaveOk('expose', formerAddress);

    // Restart the node while the API server is down.
    api.down();
    await waitFor('the stale node list warning', LIMIT_MS, () =>
      logOf(podA).includes('failed to watch nodes'),
    );
    const returned = nodeC.start({ LABEL: 'returned' });
    await waitFor('the pod to wait for the API server or become ready', LIMIT_MS, () =>
      /the API server|ready/.test(logOf(returned)),
    );
    api.up();
    api.put('nodes', objects[2] as (typeof objects)[0]);
    await waitFor(
      'node-c to return to the peer list',
      LIMIT_MS,
      () => recorded(api).get('node-c') === h3.name,
    );
    assert.match(logOf(returned), /was removed from the cluster/);
    await waitFor('the node network to be ready', LIMIT_MS, () =>
      logOf(returned).includes('node network is ready'),
    );
    assert.notEqual(await nodeC.bridgeAddress(), formerAddress);
  },
);

e2e(
  'a node reports that its packets to the API server are dropped, and recovers',
  [],
  async (lab, t) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const api = KubernetesApi.start({ netns: h2.netns });
    t.after(() => api.down());
    api.put('nodes', nodeObject('node-a', h1.address));
    const node = new KubeNode(h1, 'node-a', api.url.replace('127.0.0.1', h2.address));
    node.start({});
    await waitFor('readiness', LIMIT_MS, () => node.readiness('pod') === 'ok');
    const drop = (hook: string) => `chain ${hook} { type filter hook ${hook} priority 0; drop; }\n`;
    for (const isCut of [true, false]) {
      lab.nft(
        h2.netns,
        isCut ? `table inet cut {\n${drop('input')}${drop('output')}}` : 'delete table inet cut',
      );
      const startMs = performance.now();
      const isTrue = async () =>
        JSON.stringify(await h1.report()).includes('failed to watch') === isCut;
      await waitFor('the status to follow', LIMIT_MS, isTrue, 250);
      reportDuration('api-outage-status', performance.now() - startMs);
    }
  },
);

e2e(
  'a node without IP forwarding reports a fault, and its fix works',
  ['sysctl'],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', nodeObject('node-a', h1.address));
    lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '0');
    const node = new KubeNode(h1, 'node-a', api.url);
    node.start({});
    await waitFor('readiness', LIMIT_MS, () => node.readiness('pod') === 'ok');
    const status = await h1.weaveOk('status');
    assert.match(status, /^FAULT: .*\n.*IP forwarding is disabled/);
    // Omit the second half of the pipeline, which would write to the test machine's /etc.
    const [, command = ''] = /run '(sysctl [^|]+) \|/.exec(status) ?? assert.fail(status);
    await lab.exec(h1.netns, command.split(' '));
    await waitFor('the fault to clear', LIMIT_MS, async () =>
      (await h1.weaveOk('status')).startsWith('OK'),
    );
  },
);
