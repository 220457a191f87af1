/**
 * Rolls out an invalid setting to a running cluster, checks the effect on nodes and pods, and rolls
 * it back.
 */
import assert from 'node:assert/strict';
import { reportDuration } from '../durations.ts';
import { SAFETY_VIOLATION } from '../safety.ts';
import { PingStream } from '../traffic/ping-stream.ts';
import { holdFor, underLoad, waitFor } from '../wait.ts';
import { CHART, type Cluster, isReady, type PodView } from './cluster.ts';
import type { ClusterNode } from './node.ts';
import { inPod, queryWebServer, readyPods, WEB_PORT, webPod } from './web.ts';
import type { Misconfiguration, PodSpec } from './wrong-settings.ts';

const LIMIT_MS = 180_000;
/** How long to wait for a new pod to fail. A working pod would be ready by then. */
const HOLD_MS = 45_000;
/** Log polling interval. Each poll costs about 0.5 s of CPU time. */
const POLL_MS = 2_000;
const FAULT = /^ERRO|waiting until=|take-over to the new router process is delayed/;
const DAEMON_SET = ['-n', 'kube-system', 'ds/weave-net'];
const FILLER = '/var/lib/weave/filler';
const REVISION = 'controller-revision-hash';

export interface RolloutOutcome {
  /** Nodes that received a pod with the invalid setting. */
  readonly reached: readonly string[];
  /**
   * Longest traffic interruption between unaffected nodes. `pauseMs` covers the remaining node
   * pairs.
   */
  readonly quietMs: number;
  readonly pauseMs: number;
  /** The error reported by Helm or by the new pod. */
  readonly reason: string;
}

type Revised = PodView & { readonly metadata: { readonly labels: Record<string, string> } };

const weavePods = async (cluster: Cluster): Promise<readonly Revised[]> =>
  (await cluster.pods('kube-system', 'name=weave-net')) as readonly Revised[];

/** Starts a continuous ping from each node to a pod on every higher-numbered node. */
async function pingAll(cluster: Cluster): Promise<Map<readonly ClusterNode[], PingStream>> {
  await cluster.apply(cluster.nodes.map((node) => webPod(nameOf(node), node)));
  const pods = await readyPods(cluster, cluster.nodes.map(nameOf));
  const streams = cluster.nodes.flatMap((from, index) =>
    cluster.nodes.slice(index + 1).map((to): [readonly ClusterNode[], PingStream] => {
      const address = pods.get(nameOf(to))?.status.podIP ?? '';
      const argv = ['ping', '-D', '-n', '-i', '0.1', address];
      return [[from, to], new PingStream(from.start(argv, `ping-${to.name}`))];
    }),
  );
  for (const [, stream] of streams)
    await waitFor('replies', LIMIT_MS, () => stream.answered().length > 3);
  return new Map(streams);
}

const nameOf = ({ name }: ClusterNode): string => `web-${name}`;

/**
 * Rolls out an invalid setting and rolls it back. Asserts that traffic keeps flowing, that the
 * rollout stops at the first node unless the setting is harmless, and that new pods still get a
 * network.
 */
export async function rollOutInvalidSetting(
  cluster: Cluster,
  setting: Misconfiguration,
): Promise<RolloutOutcome> {
  const password = await passwordOf(cluster);
  const before = new Set((await weavePods(cluster)).map(revisionOf));
  const startedMs = Date.now();
  const pings = await pingAll(cluster);
  if (setting.fillsDisks) await onAllNodes(cluster, `cat /dev/zero > ${FILLER}`);
  const refusal = await applySetting(cluster, setting);

  const newPods = async (): Promise<readonly Revised[]> =>
    (await weavePods(cluster)).filter((pod) => !before.has(revisionOf(pod)));
  let reached: readonly string[] = [];
  let reason = refusal ?? '';
  const isOver = async (): Promise<boolean> => {
    const [first] = await newPods();
    if (first === undefined) return false;
    reason = await failureReason(cluster, first);
    return hasFailed(first) || FAULT.test(reason);
  };
  let started = '';
  try {
    if (setting.rolls) await cluster.waitRollout('weave-net', LIMIT_MS);
    else if (refusal === null) {
      const endMs = Date.now() + underLoad(HOLD_MS);
      while (!(await isOver()) && Date.now() < endMs) await holdFor(POLL_MS);
    }
    const pods = await newPods();
    reached = pods.flatMap(({ spec: { nodeName } }) => nodeName ?? []);
    // A router cannot allocate addresses while its disk is full.
    if (!setting.fillsDisks) started = await startNewPod(cluster, reached[0]);
    reason ||= pods[0] === undefined ? 'no pod was made' : await failureReason(cluster, pods[0]);
    if (!setting.rolls) {
      const now = await weavePods(cluster);
      const [others, wrong] = [true, false].map((isOld) =>
        now.filter((pod) => before.has(revisionOf(pod)) === isOld),
      ) as [Revised[], Revised[]];
      assert.equal(others.filter(isReady).length, cluster.nodes.length, 'the old pods are ready');
      assert.ok(wrong.length <= 1, `the rollout continued past the first broken pod: ${reason}`);
      assert.ok(!wrong.some(isReady), `the misconfigured pod became ready: ${reason}`);
    }
    for (const stream of pings.values()) await stream.waitForReply();
  } finally {
    if (setting.change) await cluster.kubectlOk('rollout', 'undo', ...DAEMON_SET);
    else if (refusal === null) await cluster.helmOk('rollback', '--force-conflicts');
    await cluster.waitRollout('weave-net', LIMIT_MS);
    if (setting.fillsDisks) await onAllNodes(cluster, `rm ${FILLER}`);
  }
  await waitFor(
    'the original password in the Secret',
    LIMIT_MS,
    async () => (await passwordOf(cluster)) === password,
  );
  started ||= await startNewPod(cluster, reached[0]);
  await waitReachable(cluster, started);
  await cluster.kubectlOk('delete', 'pod', '--force', '--wait=false', started);
  for (const stream of pings.values()) {
    await stream.waitForReply();
    stream.stop();
  }
  const pauses = (isQuiet: boolean): number[] =>
    [...pings].flatMap(([nodes, stream]) =>
      nodes.some(({ name }) => reached.includes(name)) === isQuiet
        ? []
        : stream.longestPause(startedMs).ms,
    );
  const quietMs = Math.max(0, ...pauses(true));
  const pauseMs = Math.max(0, ...pauses(false));
  reportDuration('invalid-rollout-other-nodes', quietMs);
  reportDuration('invalid-rollout-pause', pauseMs);
  return { reached, quietMs, pauseMs, reason };
}

/**
 * Applies the setting. Returns Helm's error if the setting is rejected, or null if the rollout
 * starts.
 */
async function applySetting(
  cluster: Cluster,
  { change, values = [] }: Misconfiguration,
): Promise<string | null> {
  if (change === undefined) {
    const words = ['--reuse-values', '--force-conflicts', '--set', values.join()];
    const { code, stderr } = await cluster.helm('upgrade', CHART, ...words);
    return code === 0 ? null : stderr.trim();
  }
  const path = 'jsonpath={.spec.template.spec}';
  const spec = JSON.parse(await cluster.kubectlOk('get', ...DAEMON_SET, '-o', path)) as PodSpec;
  change(spec);
  const patch = JSON.stringify([{ op: 'replace', path: '/spec/template/spec', value: spec }]);
  await cluster.kubectlOk('patch', ...DAEMON_SET, '--type=json', '-p', patch);
  return null;
}

const onAllNodes = (cluster: Cluster, script: string): Promise<unknown> =>
  Promise.all(cluster.nodes.map((node) => node.exec(['sh', '-c', script])));

const passwordOf = (cluster: Cluster): Promise<string> =>
  cluster.kubectlOk('get', '-n', 'kube-system', 'secret/weave-password', '-o', 'jsonpath={.data}');

/** Returns whether a container in the pod has crashed or cannot start. */
const hasFailed = ({ status }: Revised): boolean =>
  (status.containerStatuses ?? []).some(
    ({ restartCount, state }) =>
      restartCount > 0 || /Err|BackOff/.test(state?.waiting?.reason ?? ''),
  );

const revisionOf = ({ metadata }: Revised): string => metadata.labels[REVISION] ?? '';

/**
 * Starts a pod on the given node, or on the first node, and returns its name once it is reachable.
 */
async function startNewPod(cluster: Cluster, nodeName: string | undefined): Promise<string> {
  const name = `new-${Date.now()}`;
  const node =
    cluster.nodes.find((candidate) => candidate.name === nodeName) ??
    (cluster.nodes[0] as ClusterNode);
  await cluster.apply([webPod(name, node)]);
  const pods = await readyPods(cluster, [name, ...cluster.nodes.map(nameOf)]);
  const addresses = [...pods.values()].map(({ status }) => status.podIP);
  assert.equal(new Set(addresses).size, pods.size, `${SAFETY_VIOLATION}: ${addresses}`);
  await waitReachable(cluster, name);
  return name;
}

/** Waits until the pod is reachable from a pod on another node. */
async function waitReachable(cluster: Cluster, name: string): Promise<void> {
  const pod = (await readyPods(cluster, [name])).get(name);
  const other = cluster.nodes.find((node) => node.name !== pod?.spec.nodeName) as ClusterNode;
  await waitFor(`${nameOf(other)} to reach ${name}`, LIMIT_MS, async () => {
    const answer = await queryWebServer(
      inPod(cluster, nameOf(other)),
      pod?.status.podIP ?? '',
      WEB_PORT,
    );
    return answer.by === name;
  });
}

/**
 * Returns the last error or warning in the pod's log, falling back to its last log line and event.
 */
async function failureReason(cluster: Cluster, { metadata: { name } }: Revised): Promise<string> {
  const logs = await Promise.all(
    [['--previous'], []].map((more) =>
      cluster.kubectl('logs', '-n', 'kube-system', name, ...more, '--tail=50'),
    ),
  );
  const lines = logs.flatMap(({ stdout }) => stdout.split('\n'));
  const fault =
    lines.findLast((line) => FAULT.test(line)) ?? lines.findLast((line) => line.startsWith('WARN'));
  if (fault !== undefined) return fault.slice(0, 300);
  const events = await cluster.kubectl(
    ...['get', 'events', '-n', 'kube-system', '--field-selector', `involvedObject.name=${name}`],
    ...['-o', 'jsonpath={.items[-1:].message}'],
  );
  return `${lines.findLast((line) => line !== '') ?? ''} ${events.stdout}`.slice(0, 300);
}
