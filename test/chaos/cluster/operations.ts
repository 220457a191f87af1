/** The steps of the cluster mode, and the choice of the next one. */
import { existsSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { manifestText } from '../../support/cluster/cluster.ts';
import { NETWORKS } from '../../support/cluster/networks.ts';
import {
  type Labels,
  NAMESPACES,
  type PeerText,
  type PortText,
} from '../../support/policies/model/specification.ts';
import type { Random } from '../random.ts';
import { type Violation, violation } from '../violation.ts';
import { type Fault, hasFault, isFollowing, isUp, type Model, NODES, type Pod } from './model.ts';
import {
  podObject,
  podsPath,
  policiesPath,
  policyObject,
  serviceObject,
  servicesPath,
} from './objects.ts';
import { HUNG_ROUTER_MS, type Timer } from './recovery.ts';
import { orElse } from './router-logs.ts';
import type { Testbed } from './testbed.ts';

const MAX_PODS = 9;
const MIN_PODS = 4;
const MAX_SERVICES = 3;
const MAX_POLICIES = 4;
/** How long a pod is given to become Ready on a node that need not start it. */
const DOUBTFUL_START_MS = 5000;

interface Action {
  readonly title: string;
  /** The timers that the recovery can wait for, one after another. */
  readonly timers: readonly Timer[];
  /** A timer that the step leaves running, which can delay the next steps. */
  readonly lingering?: Timer;
  /** The nodes whose traffic the step may interrupt. */
  readonly interrupts?: readonly string[];
  run(testbed: Testbed): Promise<unknown>;
  /** Returns what went wrong while the step ran, apart from the general checks. */
  review?(testbed: Testbed): Promise<Violation[]>;
}

interface Operation {
  readonly weight: number;
  /** Whether the operation changes objects in the API server, or breaks or repairs something. */
  readonly kind: 'object' | 'fault' | 'repair';
  /** Updates the model, and returns what to do. Returns null if that is impossible now. */
  plan(model: Model, random: Random): Action | null;
}

const API_SERVICE = '10.96.0.1';
const RECONNECT: readonly Timer[] = ['redial', 'pathProbe', 'gossip'];
const BOOT: readonly Timer[] = [...RECONNECT, 'sandboxRetry', 'holdDown'];

const operation =
  (kind: Operation['kind']) =>
  (weight: number, plan: Operation['plan']): Operation => ({ weight, kind, plan });
const change = operation('object');
const fault = operation('fault');

/** Defines an operation that ends the latest fault, if that is of the given kind. */
const repair = (kind: Fault['kind'], plan: (node: string, model: Model) => Action, weight = 30) =>
  operation('repair')(weight, (model) => {
    const last = model.faults.pop();
    return last?.kind === kind ? plan(last.node, model) : null;
  });

/** Defines an operation that begins a lasting fault in a healthy cluster. */
const lasting = (kind: Fault['kind'], weight: number, plan: (node: string) => Action) =>
  fault(weight, (model, random) => {
    const node = random.pick(NODES);
    return model.faults.push({ kind, node }) === 1 ? plan(node) : null;
  });

/** Defines an operation on a node that is up. */
const onNode = (weight: number, plan: (node: string, model: Model) => Action | null) =>
  fault(weight, (model, random) => {
    const node = pickNode(model, random);
    return isUp(model, node) ? plan(node, model) : null;
  });

/** Picks a node, and prefers one that has a fault. */
function pickNode({ faults: [first] }: Model, random: Random): string {
  return first !== undefined && random.chance(0.5) ? first.node : random.pick(NODES);
}

function takeRandom<T>(items: T[], random: Random): T {
  return items.splice(random.below(items.length), 1)[0] as T;
}

const upTo = <T>(limit: number, random: Random, create: () => T): T[] =>
  Array.from({ length: random.below(limit + 1) }, create);

const randomLabels = (random: Random): Labels => ({ x: random.pick(['1', '2']) });
const randomNamespace = (random: Random): string => random.pick(['a', 'a', 'b']);
const randomSelector = (random: Random) =>
  random.chance(0.3) ? {} : { matchLabels: randomLabels(random) };

function randomPeer(random: Random): PeerText {
  const node = `${NETWORKS[4].host(1 + random.below(NODES.length))}/32`;
  return random.pick<PeerText>([
    { podSelector: randomSelector(random) },
    { namespaceSelector: randomSelector(random) },
    { podSelector: randomSelector(random), namespaceSelector: randomSelector(random) },
    { ipBlock: random.pick([{ cidr: node }, { cidr: '0.0.0.0/0', except: [node] }]) },
  ]);
}

const PORTS: readonly PortText[] = [
  ...[{ port: 80 }, { port: 'web' }, { protocol: 'UDP' }],
  { port: 81, endPort: 32_767 },
];

const describePod = ({ id, namespace, name, node, labels }: Pod): string =>
  `${id} (${namespace}/${name} x=${labels['x']} on ${node})`;

/** @param former A deleted pod whose name the new one takes, as in a StatefulSet. */
function createPod(model: Model, random: Random, node: string, former?: Pod): Action {
  const id = `p${++model.serial}`;
  const { name = id, namespace = randomNamespace(random) } = former ?? {};
  const labels = randomLabels(random);
  const pod = { id, name, namespace, node, labels, web: random.pick([80, 81]) };
  model.pods.push(pod);
  return {
    title: describePod(pod),
    timers: ['holdDown', 'gossip'],
    async run(testbed) {
      await testbed.api('POST', podsPath(namespace), podObject(pod, testbed.lab.prefix));
      if (!isFollowing(model, node) && !hasFault(model, 'off', node))
        await delay(DOUBTFUL_START_MS);
    },
  };
}

const deletePod = (testbed: Testbed, { namespace, name }: Pod, gracePeriodSeconds: number) =>
  testbed.api('DELETE', `${podsPath(namespace)}/${name}`, { gracePeriodSeconds });

const together = (actions: readonly Action[]): Action => ({
  title: actions.map(({ title }) => title).join(', '),
  timers: actions[0]?.timers ?? [],
  run: (testbed) => Promise.all(actions.map((action) => action.run(testbed))),
});

function signalRouters(testbed: Testbed, node: string, signal: NodeJS.Signals): number[] {
  const pids = testbed.routersOn(node);
  for (const pid of pids) sendSignal(pid, signal);
  return pids;
}

const sendSignal = (pid: number, signal: NodeJS.Signals): boolean =>
  orElse(() => process.kill(pid, signal), false);

/** Returns the seconds until frozen processes have ended. If they don't, it lets them continue. */
async function timeEnd(pids: readonly number[]): Promise<number | null> {
  const startedMs = performance.now();
  while (performance.now() - startedMs < HUNG_ROUTER_MS) {
    if (!pids.some((pid) => existsSync(`/proc/${pid}`))) {
      return (performance.now() - startedMs) / 1000;
    }
    await delay(200);
  }
  for (const pid of pids) sendSignal(pid, 'SIGCONT');
  return null;
}

/** Drops the packets that match, as they enter and leave a node. */
function dropPackets(testbed: Testbed, node: string, entering: string, leaving = entering) {
  const chains = Object.entries({ prerouting: entering, postrouting: leaving }).map(
    ([hook, match]) => `chain ${hook} { type filter hook ${hook} priority 0; ${match} drop; };`,
  );
  return testbed.shell(node, `nft 'table ip chaos { ${chains.join(' ')} }'`);
}

const STOP_DROPPING = 'nft delete table ip chaos';

export const OPERATIONS: Readonly<Record<string, Operation>> = {
  'create-pod': change(14, (model, random) =>
    model.pods.length < MAX_PODS ? createPod(model, random, pickNode(model, random)) : null,
  ),
  'create-pods': change(4, (model, random) =>
    model.pods.length + NODES.length <= MAX_PODS
      ? together(NODES.map((node) => createPod(model, random, node)))
      : null,
  ),
  'delete-pod': change(14, (model, random) => {
    if (model.pods.length <= MIN_PODS) return null;
    const pod = takeRandom(model.pods, random);
    // With 0, the pod leaves the API server before its sandbox is gone.
    const seconds = random.below(2);
    const title = `${describePod(pod)}, grace period ${seconds} s`;
    return { title, timers: [], run: (testbed) => deletePod(testbed, pod, seconds) };
  }),
  'recreate-pod': change(8, (model, random) => {
    if (model.pods.length === 0) return null;
    const former = takeRandom(model.pods, random);
    const node = random.chance(0.5) ? former.node : pickNode(model, random);
    const action = createPod(model, random, node, former);
    return {
      ...action,
      title: `${describePod(former)} as ${action.title}`,
      run: (testbed) => deletePod(testbed, former, 0).then(() => action.run(testbed)),
    };
  }),
  'relabel-pod': change(10, (model, random) => {
    if (model.pods.length === 0) return null;
    const pod = random.pick(model.pods);
    pod.labels = { x: pod.labels['x'] === '1' ? '2' : '1' };
    const path = `${podsPath(pod.namespace)}/${pod.name}`;
    const patch = { metadata: { labels: pod.labels } };
    return { title: describePod(pod), timers: [], run: (bed) => bed.api('PATCH', path, patch) };
  }),
  'relabel-namespace': change(3, ({ namespaceLabels }, random) => {
    const index = random.below(namespaceLabels.length);
    const labels = { x: namespaceLabels[index]?.['x'] === '1' ? '2' : '1' };
    namespaceLabels[index] = labels;
    const path = `/api/v1/namespaces/${NAMESPACES[index]}`;
    return {
      title: `${NAMESPACES[index]} x=${labels.x}`,
      timers: [],
      run: (testbed) => testbed.api('PATCH', path, { metadata: { labels } }),
    };
  }),
  'create-service': change(8, (model, random) => {
    if (model.services.length >= MAX_SERVICES || model.pods.length === 0) return null;
    const { namespace, labels: selector } = random.pick(model.pods);
    const number = ++model.serial;
    const type = random.pick(['ClusterIP', 'Cluster', 'Local']);
    const service = {
      ...{ name: `s${number}`, namespace, selector },
      protocol: random.pick(['TCP', 'TCP', 'UDP'] as const),
      address: `10.96.${1 + (number >> 8)}.${number & 255}`,
      nodePort: type === 'ClusterIP' ? null : 30_000 + (number % 2700),
      isLocal: type === 'Local',
    };
    model.services.push(service);
    const kind = type === 'ClusterIP' ? type : `NodePort ${type}`;
    return {
      title: `${service.name} (${service.protocol} ${kind} for x=${selector['x']} in ${namespace})`,
      timers: [],
      run: (testbed) => testbed.api('POST', servicesPath(namespace), serviceObject(service)),
    };
  }),
  'delete-service': change(4, ({ services }, random) => {
    if (services.length === 0) return null;
    const { name, namespace } = takeRandom(services, random);
    const path = `${servicesPath(namespace)}/${name}`;
    return { title: name, timers: [], run: (testbed) => testbed.api('DELETE', path) };
  }),
  'add-policy': change(14, (model, random) => {
    if (model.policies.length >= MAX_POLICIES) return null;
    const peers = () => upTo(2, random, () => randomPeer(random));
    const ports = () => upTo(2, random, () => random.pick(PORTS));
    const policyTypes = random.pick([['Ingress'], ['Ingress'], ['Egress'], ['Ingress', 'Egress']]);
    const rules = (type: string): number => (policyTypes.includes(type) ? 2 : 0);
    const policy = {
      name: `q${++model.serial}`,
      namespace: randomNamespace(random),
      podSelector: randomSelector(random),
      policyTypes,
      ingress: upTo(rules('Ingress'), random, () => ({ from: peers(), ports: ports() })),
      egress: upTo(rules('Egress'), random, () => ({ to: peers(), ports: ports() })),
    };
    model.policies.push(policy);
    return {
      title: JSON.stringify(policy).replaceAll(/"|,?"\w+":\[\]/g, ''),
      timers: [],
      run: (testbed) => testbed.api('POST', policiesPath(policy.namespace), policyObject(policy)),
    };
  }),
  'remove-policy': change(6, ({ policies }, random) => {
    if (policies.length === 0) return null;
    const { name, namespace } = takeRandom(policies, random);
    const path = `${policiesPath(namespace)}/${name}`;
    return { title: name, timers: [], run: (testbed) => testbed.api('DELETE', path) };
  }),
  'remove-all-policies': change(3, ({ policies }) => {
    if (policies.splice(0).length === 0) return null;
    return {
      title: '',
      timers: [],
      run: (testbed) => Promise.all(['a', 'b'].map((n) => testbed.api('DELETE', policiesPath(n)))),
    };
  }),

  'interrupt-pods': change(6, (model, random) => {
    const node = random.pick(NODES);
    if (model.faults.length > 0 || model.pods.length >= MAX_PODS) return null;
    const former = model.pods.find((pod) => pod.node === node);
    model.pods = model.pods.filter((pod) => pod !== former);
    const creation = together([createPod(model, random, node), createPod(model, random, node)]);
    const event = random.pick(['kill-router', 'kill-router', 'restart-containerd', 'delete-pod']);
    const deleted = event === 'delete-pod' ? model.pods.pop() : undefined;
    const delayMs = random.below(2000);
    return {
      title: `${creation.title} start, ${former?.id ?? 'no pod'} ends, ${event} after ${delayMs} ms`,
      timers: ['admission', ...BOOT],
      interrupts: event === 'kill-router' ? [node] : [],
      async run(testbed) {
        await Promise.all([creation.run(testbed), former && deletePod(testbed, former, 0)]);
        await delay(delayMs);
        if (deleted !== undefined) await deletePod(testbed, deleted, 0);
        else if (event === 'kill-router') signalRouters(testbed, node, 'SIGKILL');
        else await testbed.node(node).crashRuntime();
      },
    };
  }),

  'kill-router': onNode(4, (node, model) => {
    model.faults = model.faults.map((current) => ({
      ...current,
      restartedNodes: [...(current.restartedNodes ?? []), node],
    }));
    const run = async (testbed: Testbed) => signalRouters(testbed, node, 'SIGKILL');
    return { title: node, timers: RECONNECT, interrupts: [node], run };
  }),
  'pause-router': onNode(2, (node) => ({
    title: `${node} for 7 s`,
    timers: RECONNECT,
    interrupts: [node],
    async run(testbed) {
      const pids = signalRouters(testbed, node, 'SIGSTOP');
      await delay(7000);
      for (const pid of pids) sendSignal(pid, 'SIGCONT');
    },
  })),
  'delete-router-pod': onNode(2, (node, { faults }) => {
    const run = (testbed: Testbed) => testbed.deleteRouterPods(node);
    return faults.length > 0 ? null : { title: node, timers: RECONNECT, interrupts: [node], run };
  }),
  'restart-containerd': onNode(2, (node) => ({
    title: node,
    timers: ['readinessProbe'],
    run: (testbed) => testbed.node(node).crashRuntime(),
  })),
  'reboot-node': onNode(2, (node, { faults }) => {
    const run = async (testbed: Testbed): Promise<void> => {
      await testbed.node(node).powerOff();
      await testbed.node(node).boot();
    };
    return faults.length > 0 ? null : { title: node, timers: BOOT, interrupts: [node], run };
  }),

  'power-off': lasting('off', 3, (node) => ({
    title: node,
    timers: ['pathTimeout', 'pathProbe'],
    run: (testbed) => testbed.node(node).powerOff(),
  })),
  'power-on': repair(
    'off',
    (node) => ({ title: node, timers: BOOT, run: (testbed) => testbed.node(node).boot() }),
    15,
  ),
  'replace-node': repair(
    'off',
    (node, model) => {
      model.pods = model.pods.filter((pod) => pod.node !== node);
      return {
        title: node,
        timers: [...BOOT, 'reclaimRetry'],
        async run(testbed) {
          const { cluster } = testbed;
          await cluster.kubectlOk('delete', 'node', node);
          const onNode = `--field-selector=spec.nodeName=${node}`;
          await cluster.kubectlOk('delete', 'pods', '-A', onNode, '--force', '--wait=false');
          testbed.node(node).replace();
          await testbed.node(node).boot();
        },
      };
    },
    15,
  ),

  'freeze-router': lasting('frozen', 2, (node) => ({
    title: node,
    timers: [],
    async run(testbed) {
      testbed.frozenRouter = timeEnd(signalRouters(testbed, node, 'SIGSTOP'));
    },
  })),
  'await-restart': repair(
    'frozen',
    (node) => ({
      title: node,
      timers: ['readinessProbe', ...BOOT],
      run: (testbed) => testbed.frozenRouter,
      review: async (testbed) =>
        (await testbed.frozenRouter) === null
          ? [violation('hung-router', node, 'the frozen router was not restarted in a minute')]
          : [],
    }),
    12,
  ),

  unplug: lasting('unplugged', 2, (node) => ({
    title: node,
    timers: ['pathTimeout', 'pathProbe'],
    run: (testbed) => dropPackets(testbed, node, 'iifname eth0', 'oifname eth0'),
  })),
  'plug-in': repair('unplugged', (node) => ({
    title: node,
    timers: ['informerRetry', 'podStatus', ...BOOT],
    lingering: 'informerRetry',
    run: (testbed) => testbed.shell(node, STOP_DROPPING),
  })),

  'block-api': lasting('blocked', 2, (node) => ({
    title: `for the router of ${node}`,
    timers: ['keepalive', 'apiConnect'],
    run: (testbed) => dropPackets(testbed, node, `ct original ip daddr ${API_SERVICE}`),
  })),
  'unblock-api': repair('blocked', (node) => ({
    title: node,
    timers: ['apiConnect', 'watchRetry', 'admission', 'sandboxRetry'],
    lingering: 'keepalive',
    run: (testbed) => testbed.shell(node, STOP_DROPPING),
  })),

  'recreate-account': lasting('revoked', 2, (node) => ({
    title: `and break the watches of ${node}`,
    timers: [],
    async run(testbed) {
      await testbed.api('DELETE', '/api/v1/namespaces/kube-system/serviceaccounts/weave-net');
      await testbed.cluster.apply(manifestText('base/weave-net.yaml').split('\n---\n')[0] ?? '');
      // An open watch outlives its token for up to five minutes, and a new one does while the API
      // server has the token in its cache.
      await delay(11_000);
      await testbed.shell(node, `ss --kill --tcp dst ${API_SERVICE}`);
    },
  })),
  'renew-tokens': repair('revoked', () => ({
    title: 'by deleting all Weave Net pods',
    timers: BOOT,
    interrupts: NODES,
    run: (testbed) => testbed.deleteRouterPods(),
  })),

  'stop-api': fault(1.5, (model) => {
    if (hasFault(model, 'api-down')) return null;
    model.faults.push({ kind: 'api-down', node: NODES[0] as string });
    return { title: '', timers: ['keepalive'], run: ({ cluster }) => cluster.stopApiServer() };
  }),
  'start-api': repair(
    'api-down',
    () => ({
      title: '',
      timers: ['informerRetry', 'podStatus', 'sandboxRetry'],
      lingering: 'informerRetry',
      run: ({ cluster }) => cluster.startApiServer(),
    }),
    8,
  ),

  'start-upgrade': lasting('upgrading', 3, () => ({
    title: '',
    timers: [],
    run: ({ cluster }) => cluster.kubectlOk('rollout', 'restart', '-nkube-system', 'ds/weave-net'),
  })),
  'finish-upgrade': repair(
    'upgrading',
    () => ({
      title: '',
      // The three nodes take turns.
      timers: ['minReady', 'rolloutReminder', ...RECONNECT, ...RECONNECT, ...RECONNECT],
      run: async () => {},
    }),
    10,
  ),
};

export interface Step extends Action {
  readonly operation: string;
  /** The model after the step. */
  readonly model: Model;
}

/** Plans a step without changing `before`. Returns null if the operation is impossible now. */
export function planStep(name: string, before: Model, random: Random): Step | null {
  const { kind, plan } = OPERATIONS[name] as Operation;
  if (kind === 'object' && hasFault(before, 'api-down')) return null;
  const model = structuredClone(before);
  const action = plan(model, random);
  return action && { ...action, operation: name, model };
}

/** Picks the next step by weight. With `isEnding`, it picks only among those that end a fault. */
export function pickStep(before: Model, random: Random, isEnding = false): Step {
  const lots = Object.entries(OPERATIONS).flatMap(([name, { weight, kind }]) =>
    isEnding && kind !== 'repair' ? [] : Array<string>(2 * weight).fill(name),
  );
  for (;;) {
    const step = planStep(random.pick(lots), before, random);
    if (step !== null) return step;
  }
}
