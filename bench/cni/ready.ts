/**
 * Measures how long a kubeadm node takes until a batch of new pods is Ready. The two nodes take
 * turns, and differ only in their pod network.
 *
 *   control plane ┬─ node-1   Weave Net, from its manifest
 *                 └─ node-2   the reference `bridge` and `host-local` plugins, without masquerading
 */
import { readFileSync } from 'node:fs';
import { Cluster, manifestText } from '../../test/support/cluster/cluster.ts';
import { BUSYBOX_IMAGE } from '../../test/support/cluster/images.ts';
import type { ClusterNode } from '../../test/support/cluster/node.ts';
import { installOtherNetwork } from '../../test/support/cluster/other-network.ts';
import { requirePrograms } from '../../test/support/cluster/programs.ts';
import type { Lab } from '../../test/support/lab/lab.ts';
import { holdFor, waitFor } from '../../test/support/wait.ts';

const LIMIT_MS = 120_000;
/** How long the kubelet keeps working on deleted pods after their interfaces have gone. */
const CLEAN_UP_MS = 4000;

/** Isolates the pods that have the label, so that each of them changes the policy rules. */
const ISOLATED = { matchLabels: { isolated: 'true' } };
const POLICY = {
  apiVersion: 'networking.k8s.io/v1',
  kind: 'NetworkPolicy',
  metadata: { name: 'isolated' },
  spec: { podSelector: ISOLATED, ingress: [{ from: [{ podSelector: ISOLATED }] }] },
};

interface Contender {
  readonly label: string;
  readonly node: ClusterNode;
  readonly podLabels: object;
}

/** Starts pods, deletes them again, and returns the milliseconds until all of them were Ready. */
async function startPods(
  cluster: Cluster,
  { node, podLabels }: Contender,
  count: number,
): Promise<number> {
  const items = Array.from({ length: count }, () => ({
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { generateName: 'pod-', labels: podLabels },
    spec: {
      nodeName: node.name,
      terminationGracePeriodSeconds: 0,
      containers: [{ name: 'sleep', image: BUSYBOX_IMAGE }],
    },
  }));
  const input = JSON.stringify({ apiVersion: 'v1', kind: 'List', items });
  const startedMs = performance.now();
  const { code, stderr } = await cluster.run(['kubectl', 'create', '-f', '-'], { input });
  if (code !== 0) throw new Error(stderr);
  // `kubectl wait` would take the pods one by one, at a limited rate of requests.
  const columns = 'custom-columns=:metadata.name,:status.conditions[?(@.type=="Ready")].status';
  const watch = cluster.start(
    ['kubectl', `--kubeconfig=${cluster.kubeconfig}`, 'get', 'pods', '--watch', '-o', columns],
    `watch-${Math.round(startedMs)}`,
  );
  const countReady = (): number =>
    new Set(readFileSync(watch.logPath, 'utf8').match(/^\S+(?= +True)/gm)).size;
  await waitFor(`ready pods on ${node.name}`, LIMIT_MS, () => countReady() === count, 25);
  const ms = performance.now() - startedMs;
  watch.kill('SIGTERM');
  await cluster.kubectlOk('delete', 'pods', '--all', '--wait=false');
  const isClean = async () => (await node.exec(['ls', '/run/netns'])).stdout === '';
  await waitFor(`the removal of the pods on ${node.name}`, LIMIT_MS, isClean, 500);
  await holdFor(CLEAN_UP_MS);
  return ms;
}

/**
 * Returns each contender's milliseconds per round. The first contender is the reference.
 * @throws {Error} If the cluster's programs are missing.
 */
export async function measureTimeToReady(
  lab: Lab,
  pods: number,
  rounds: number,
): Promise<ReadonlyMap<string, readonly number[]>> {
  const programs = requirePrograms({ skip: (reason) => console.error(`the cluster ${reason}`) });
  if (programs === null) throw new Error('cannot start a cluster; --no-cluster skips this part');
  // The plugin would inherit this through containerd, and Node would read the file at each start.
  delete process.env['NODE_EXTRA_CA_CERTS'];
  const cluster = await Cluster.start(lab, programs, { nodes: 1, spares: 1 });
  const [ours, theirs] = [...cluster.nodes, ...cluster.spares] as [ClusterNode, ClusterNode];
  const onlyOurs = `nodeSelector: { kubernetes.io/hostname: ${ours.name} }`;
  await cluster.apply(manifestText('base/weave-net.yaml').replace(/nodeSelector: .*/, onlyOurs));
  await cluster.waitRollout();
  await cluster.apply([POLICY]);
  const contenders: Contender[] = [
    { label: 'reference', node: theirs, podLabels: {} },
    { label: 'weave-net', node: ours, podLabels: {} },
    { label: 'weave-net with a policy', node: ours, podLabels: ISOLATED.matchLabels },
  ];
  // Warm up both nodes. The second one joins late, so that Weave Net does not wait for it.
  await startPods(cluster, contenders[1] as Contender, 1);
  await theirs.boot();
  await installOtherNetwork([theirs], programs, false);
  await startPods(cluster, contenders[0] as Contender, 1);
  const times = new Map(contenders.map(({ label }) => [label, [] as number[]]));
  for (let round = 0; round < rounds; round += 1) {
    for (const contender of contenders) {
      times.get(contender.label)?.push(await startPods(cluster, contender, pods));
    }
  }
  return times;
}
