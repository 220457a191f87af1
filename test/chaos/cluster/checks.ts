/** The checks that must all pass together after each step. */
import { readFileSync } from 'node:fs';
import { isReady } from '../../support/cluster/cluster.ts';
import { compareCodes, type HealthCommand, parseProblems } from '../problem-codes.ts';
import { createRandom } from '../random.ts';
import type { Stage } from '../settle.ts';
import { type Check, type Violation, violation } from '../violation.ts';
import { expectHealth } from './expected-health.ts';
import { listPaths, type Path, TrafficJudge } from './expected-traffic.ts';
import { hasFault, isFollowing, isUp, type Model, NODES } from './model.ts';
import { addressesOf } from './probes.ts';
import type { Testbed } from './testbed.ts';

const DAEMON_SET = '/apis/apps/v1/namespaces/kube-system/daemonsets/weave-net';

export interface Situation {
  readonly testbed: Testbed;
  readonly model: Model;
  /** Returns the versions of the model that a node may still enforce once it has recovered. */
  readonly versionsOf: (node: string) => readonly Model[];
  /** The node on which to run `weave doctor`, which is too slow to run after every step. */
  readonly doctorNode: string | null;
}

/** Turns a failed request into a violation, so that it is repeated like any other check. */
const orViolation =
  (kind: string, subject: string, check: Check): Check =>
  () =>
    check().catch((error: Error) => [violation(kind, subject, error.message)]);

const unless = (isMet: boolean, kind: string, subject: string, detail: string): Violation[] =>
  isMet ? [] : [violation(kind, subject, detail)];

/** Checks that the pods and routers of every node that follows the API server are Ready. */
async function checkPods({ testbed, model }: Situation): Promise<Violation[]> {
  await testbed.updateApiPods(model);
  testbed.updateRunningPods(model);
  const { apiPods, readyPods, machines } = testbed;
  const pods = model.pods.flatMap(({ id, node }) => {
    const { status } = apiPods.find(({ metadata }) => metadata.annotations?.['id'] === id) ?? {};
    const address = machines.find((machine) => machine.id === id)?.address;
    const isMet = !isFollowing(model, node) || (readyPods.has(id) && status?.podIP === address);
    return unless(isMet, 'pod-not-ready', id, `it has ${address}; its status has ${status?.podIP}`);
  });
  if (hasFault(model, 'upgrading')) return pods;
  const routers = NODES.filter((node) => isFollowing(model, node)).flatMap((node) => {
    const states = apiPods
      .filter(({ metadata, spec }) => spec.nodeName === node && /^weave-net/.test(metadata.name))
      .map((pod) => pod.status.containerStatuses?.[0]?.state?.waiting?.reason ?? isReady(pod));
    return unless(states.join() === 'true', 'router-not-ready', node, `Ready: ${states}`);
  });
  return [...pods, ...routers];
}

async function checkRollout({ testbed, model }: Situation): Promise<Violation[]> {
  if (model.faults.length > 0) return [];
  const { metadata, status } = JSON.parse(await testbed.api('GET', DAEMON_SET)) as {
    metadata: { generation: number };
    status: { observedGeneration: number; updatedNumberScheduled?: number };
  };
  const count = status.updatedNumberScheduled ?? 0;
  const isDone = status.observedGeneration === metadata.generation && count === NODES.length;
  return unless(isDone, 'rollout-unfinished', 'weave-net', `${count} nodes are up to date`);
}

function listTrafficChecks({ testbed, model, versionsOf }: Situation): Check[] {
  const { machines, readyPods, prober } = testbed;
  const judge = new TrafficJudge(machines, versionsOf);
  // The kube-proxy of a node that is cut off still uses the endpoints that it last saw.
  const wasBackend = ({ title, from, via }: Path, podId: string): boolean =>
    versionsOf(via?.id ?? from.node ?? '')
      .flatMap((version) => listPaths(version, machines))
      .some(
        (earlier) => earlier.title === title && earlier.backends.some(({ id }) => id === podId),
      );
  const check = async (path: Path): Promise<Violation[]> => {
    const { kind, title, from, address, port, backends } = path;
    const mustAnswer = judge.mustAnswer(path, model, readyPods);
    let { receiver, isAnswered } = await prober.probe(path);
    // A single loss would otherwise start the whole round again.
    if (mustAnswer && receiver === null) ({ receiver, isAnswered } = await prober.probe(path));
    const detail = `${from.address} to ${address}:${port}, received by ${receiver ?? 'no pod'}`;
    if (receiver !== null && judge.judge(path, receiver) === 'denied') {
      return [violation(`not-blocked:${kind}`, title, detail)];
    }
    const isBackend = backends.some(({ id }) => id === receiver);
    if (receiver !== null && !isBackend && !wasBackend(path, receiver)) {
      return [violation(`wrong-receiver:${kind}`, title, detail)];
    }
    return unless(isAnswered || !mustAnswer, `unreachable:${kind}`, title, detail);
  };
  return listPaths(model, machines).map((path) => () => check(path));
}

/** Checks on a sample of paths that `weave npc explain` never contradicts the model. */
function listExplainChecks({ testbed, model, versionsOf }: Situation): Check[] {
  if (model.faults.length > 0) return [];
  const judge = new TrafficJudge(testbed.machines, versionsOf);
  const paths = listPaths(model, testbed.machines);
  const random = createRandom(model.serial + paths.length);
  return NODES.map((node) => {
    const path = random.pick(paths);
    return orViolation('router-silent', node, async () => {
      const port = `${path.port}/${path.protocol}`;
      const query = new URLSearchParams({ from: path.from.address, to: path.address, port });
      const reply = await testbed.askRouter(node, `/npc/explain?${query}`);
      const { allowed, lines } = JSON.parse(reply) as { allowed: boolean | null; lines: string[] };
      const verdicts = path.backends.map(({ id }) => judge.judge(path, id));
      const isMet = allowed === null || !verdicts.includes(allowed ? 'denied' : 'allowed');
      return unless(isMet, `explain-disagrees:${path.kind}`, path.title, lines.join('\n'));
    });
  });
}

/** Checks that a node holds exactly the addresses and bridge ports of its pods. */
async function checkAllocations({ testbed }: Situation, node: string): Promise<Violation[]> {
  const { owned } = JSON.parse(await testbed.askRouter(node, '/ip')) as {
    owned: { addrs: string[] }[] | null;
  };
  const held = (owned ?? []).flatMap(({ addrs }) => addrs.map((cidr) => cidr.split('/')[0])).sort();
  const pods = testbed.machines.filter((pod) => pod.kind === 'pod' && pod.node === node);
  const bridge = addressesOf(testbed.netnsOf(node), 'weave');
  const used = [...bridge, ...pods.map(({ address }) => address)].sort();
  const devices = readFileSync(`/proc/${testbed.routersOn(node)[0]}/net/dev`, 'utf8');
  const ports = devices.match(/vethwepl/g)?.length ?? 0;
  return [
    ...unless(`${held}` === `${used}`, 'address-leak', node, `holds ${held}, but uses ${used}`),
    ...unless(ports === pods.length, 'port-leak', node, `${ports} ports, ${pods.length} pods`),
  ];
}

async function checkRangeOwners({ testbed }: Situation, node: string): Promise<Violation[]> {
  const text = await testbed.askRouter(node, '/status/ipam');
  return unless(!text.includes('unreachable'), 'range-leak', node, text);
}

/** Returns whether a node's router must answer. A rolling update can replace it at any time. */
const mustReport = (model: Model, node: string): boolean =>
  isUp(model, node) && (!hasFault(model, 'upgrading') || hasFault(model, 'api-down'));

function judgeHealth(command: HealthCommand, model: Model, node: string, output: string) {
  const problems = parseProblems(output);
  return problems === null
    ? [violation(`${command}-fails`, node, output)]
    : compareCodes(command, node, expectHealth(model, node), problems);
}

async function checkStatus({ testbed, model }: Situation, node: string): Promise<Violation[]> {
  const query = new URLSearchParams({ format: '{{json .}}' });
  return judgeHealth('status', model, node, await testbed.askRouter(node, `/report?${query}`));
}

function listDoctorChecks({ testbed, model, doctorNode: node }: Situation): Check[] {
  if (node === null || !mustReport(model, node)) return [];
  return [
    async () => {
      const { stdout, stderr } = await testbed.runDoctor(node);
      return judgeHealth('doctor', model, node, stdout || stderr);
    },
  ];
}

export function listStages(situation: Situation): Stage[] {
  const { model } = situation;
  const onNodes = (
    isChecked: (node: string) => boolean,
    check: (situation: Situation, node: string) => Promise<Violation[]>,
  ): Check[] =>
    NODES.filter(isChecked).map((node) =>
      orViolation('router-silent', node, () => check(situation, node)),
    );
  return [
    () =>
      [checkPods, checkRollout].map((check) =>
        orViolation('api-server-silent', 'the cluster', () => check(situation)),
      ),
    () => [
      ...onNodes((node) => isFollowing(model, node), checkAllocations),
      ...onNodes(() => model.faults.length === 0, checkRangeOwners),
      ...onNodes((node) => mustReport(model, node), checkStatus),
    ],
    () => listTrafficChecks(situation),
    () => [...listExplainChecks(situation), ...listDoctorChecks(situation)],
  ];
}
